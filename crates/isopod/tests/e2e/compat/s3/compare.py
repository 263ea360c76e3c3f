"""Gives the same S3 operations to `isopod snapshot` and to boto3, and compares their requests and results.

Usage: compare.py ISOPOD DATA_DIR, where a server runs in DATA_DIR. It runs in a network namespace that has only
loopback, and both clients get no other variables than those of a case. The SDK never looks up instance metadata.
"""

import io
import json
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import boto3
import botocore.config
import botocore.exceptions
import botocore.loaders
import botocore.session
from boto3.s3.transfer import TransferConfig
from server import BUCKET, Server, error, secret_of

assert [name for _, name in socket.if_nameindex()][0] == "lo" and not Path("/proc/net/route").read_text().split("\n")[1]
ISOPOD, DATA_DIR = sys.argv[1:3]
SERVER, LOADER, SCRATCH = Server(), botocore.loaders.create_loader(), tempfile.TemporaryDirectory()
NAMES = ["a b+c", "d&e=<f>", "g%2Fh", "ü~'(!*)", "i?j#k;l", "m\\n\"o"]
differences, count = [], 0


def keys(key, **more):
    return {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret_of(key), **more}


def file(name, text):
    path = Path(SCRATCH.name, name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return str(path)


def profile(header, key, more=""):
    return f"[{header}]\naws_access_key_id = {key}\naws_secret_access_key = {secret_of(key)}\n{more}"


class Session(botocore.session.Session):
    def create_client(self, service_name, **settings):
        # Before version 1.28, the SDK does not read this variable itself.
        if service_name == "sts":
            settings["endpoint_url"] = os.environ["AWS_ENDPOINT_URL_STS"]
        return super().create_client(service_name, **settings)


class Case:
    def __init__(self, variables=None, endpoint=SERVER.url, region="us-east-1", folder="", lookup="path", script=()):
        self.variables = {"HOME": SCRATCH.name, "AWS_EC2_METADATA_DISABLED": "true"}
        self.variables |= keys("variable") if variables is None else variables
        self.endpoint, self.region, self.folder, self.lookup, self.script = endpoint, region, folder, lookup, script
        self.prefix = f"{folder}/" if folder else ""
        self.objects = {f"{self.prefix}{name}.db": b"x" * size for size, name in enumerate([*NAMES, "below/x"])}

    def isopod(self, *arguments, data_dir=DATA_DIR):
        """Returns its output, or None and its error."""
        SERVER.reset(self.objects, self.script)
        flags = ["--s3", "--s3-insecure", f"--s3-bucket={BUCKET}", f"--s3-region={self.region}"]
        flags += [f"--s3-folder={self.folder}", f"--s3-bucket-lookup={self.lookup}", f"--data-dir={data_dir}"]
        flags += [f"--s3-endpoint={self.endpoint}"] if self.endpoint else []
        command = [ISOPOD, "snapshot", *arguments, *flags]
        done = subprocess.run(command, env=self.variables, capture_output=True, encoding="utf-8", timeout=120)
        return (None, done.stderr) if done.returncode else (done.stdout, "")

    def sdk(self, operation):
        """Returns its result, or None and S3's error code, which is empty for other errors."""
        SERVER.reset(self.objects, self.script)
        os.environ.clear()
        os.environ.update(self.variables | {"AWS_EC2_METADATA_DISABLED": "true", "BOTO_CONFIG": os.devnull})
        style = {"addressing_style": "virtual" if self.lookup == "dns" else "path"}
        config = botocore.config.Config(s3=style, retries={"mode": "standard", "total_max_attempts": 2})
        try:
            session = Session()
            session.register_component("data_loader", LOADER)
            client = boto3.Session(botocore_session=session).client(
                "s3", region_name=self.region, endpoint_url=self.endpoint, config=config
            )
            return operation(client), ""
        except botocore.exceptions.ClientError as failure:
            return None, failure.response["Error"]["Code"]
        except (botocore.exceptions.BotoCoreError, ValueError):
            return None, ""

    def listed(self, client):
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=self.prefix, Delimiter="/")
        found = [item for page in pages for item in page.get("Contents", [])]
        return sorted((item["Key"][len(self.prefix) : -3], item["Size"], f"{item['LastModified']:%FT%TZ}") for item in found)

    def compare(self, what, ours, operation, succeeds=True, requests=lambda requests: requests):
        global count
        count += 1
        (result, message), our_requests, our_objects = ours, SERVER.requests, SERVER.objects
        expected, code = self.sdk(operation)
        is_same = result == expected and code in message and our_objects == SERVER.objects
        if not is_same or (expected is not None) != succeeds or requests(our_requests) != requests(SERVER.requests):
            sides = f"isopod: {ours}\n    {our_requests}\n  boto3: {expected, code}\n    {SERVER.requests}"
            differences.append(f"{what}\n  {sides}")

    def list(self, what, **expectations):
        output, message = self.isopod("list", "-o", "json")
        rows = output and sorted((row["name"], row["bytes"], row["time"]) for row in json.loads(output))
        self.compare(f"list: {what}", (rows, message), self.listed, **expectations)

    def delete(self, name):
        def operation(client):
            self.listed(client)
            return bool(client.delete_object(Bucket=BUCKET, Key=f"{self.prefix}{name}.db"))

        output, message = self.isopod("delete", name)
        self.compare(f"delete {self.prefix}{name}", (output and True, message), operation)

    def save(self, what, **expectations):
        """Returns the snapshot, which the SDK uploads under the same key."""
        output, message = self.isopod("save", "--keys=plain")
        assert output, message
        key = f"{self.prefix}{output.strip()}.db"
        content = SERVER.objects[key]

        def operation(client):
            client.upload_fileobj(io.BytesIO(content), BUCKET, key, Config=TransferConfig(use_threads=False))
            return client.head_object(Bucket=BUCKET, Key=key)["ContentLength"]

        self.compare(f"save: {what}", (len(content), message), operation, **expectations)
        return content

    def restore(self, name, **expectations):
        def operation(client):
            key = f"{self.prefix}{name}.db"
            return client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == self.objects[key]

        output, message = self.isopod("restore", name, data_dir=tempfile.mkdtemp(dir=SCRATCH.name))
        self.compare(f"restore {self.prefix}{name}", (output and True, message), operation, **expectations)


def odd_keys():
    for folder in ["", "a/b", *NAMES, " lead/trail "]:
        Case(folder=folder).list(f"folder {folder!r}")
    for name in NAMES:
        Case(folder=name).delete(name)
    case = Case(folder="/".join(NAMES))
    case.objects[f"{case.prefix}{NAMES[0]}.db"] = case.save("one request")
    case.restore(NAMES[0])
    case.restore("missing", succeeds=False)


def endpoints():
    proxied = keys("variable", http_proxy=SERVER.url, https_proxy=SERVER.url)
    for endpoint in [f"{SERVER.url}/", f"{SERVER.url}/storage/v1", "http://s3.test", "http://s3.test:9000"]:
        for lookup in ["path", "dns"] if "test" in endpoint else ["path"]:
            Case(proxied, endpoint, lookup=lookup, folder="a b").list(f"{endpoint} by {lookup}")
    for region in ["eu-west-1", "auto", "garage"]:
        Case(region=region).list(f"region {region}")
    # The proxy refuses, and each client makes its own number of attempts.
    for region, lookup in [("cn-north-1", "path"), ("eu-west-1", "dns")]:
        Case(proxied, None, region, lookup=lookup).list(region, succeeds=False, requests=lambda requests: requests[0])


def credentials():
    shared = profile("default", "first") + profile("b", "second", "aws_session_token = t+/=\n")
    shared = {"AWS_SHARED_CREDENTIALS_FILE": file("shared", shared)}
    config = {"AWS_CONFIG_FILE": file("config", profile("default", "third") + profile("profile c", "fourth"))}
    odd = f"; a\r\n[default] # b\r\nAWS_ACCESS_KEY_ID:odd  \r\n# c\r\n\r\naws_secret_access_key={secret_of('odd')}\r\n"
    web = {"AWS_WEB_IDENTITY_TOKEN_FILE": file("token", "a.b+c"), "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/a"}
    web |= {"AWS_ROLE_SESSION_NAME": "backup", "AWS_ENDPOINT_URL_STS": f"{SERVER.url}/sts"}
    container = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{SERVER.url}/container"}
    file("home/.aws/credentials", profile("default", "home"))
    file("other-home/.aws/config", profile("default", "home"))
    for variables in [
        keys("variable", AWS_SESSION_TOKEN="t+/="),
        keys("variable", AWS_SECURITY_TOKEN="t+/="),
        keys("variable", AWS_SESSION_TOKEN=""),
        keys("variable", **shared, AWS_PROFILE="b"),
        keys("variable", **web),
        {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", **shared},
        {"HOME": f"{SCRATCH.name}/home"},
        {"HOME": f"{SCRATCH.name}/other-home"},
        {"AWS_SHARED_CREDENTIALS_FILE": file("odd", odd)},
        {"AWS_SHARED_CREDENTIALS_FILE": f"{SCRATCH.name}/missing", **config},
        shared | {"AWS_PROFILE": "b"},
        shared | {"AWS_DEFAULT_PROFILE": "b"},
        shared | config,
        shared | config | {"AWS_PROFILE": "c"},
        shared | container,
        shared | web,
        container,
        container | {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "Bearer a"},
        container | {"AWS_CONFIG_FILE": file("region", "[default]\nregion = a\n")},
    ]:
        Case(variables).list(variables)
    for variables in [
        {},
        {"AWS_ACCESS_KEY_ID": "variable"},
        keys("variable") | {"AWS_SECRET_ACCESS_KEY": "wrong"},
        shared | {"AWS_PROFILE": "missing"},
        {"AWS_SHARED_CREDENTIALS_FILE": file("half", "[default]\naws_access_key_id = a\n")},
        web | {"AWS_WEB_IDENTITY_TOKEN_FILE": file("expired", "expired")},
        {name: value for name, value in web.items() if name != "AWS_ROLE_ARN"},
        {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://s3.test/container", "http_proxy": SERVER.url},
        {"AWS_EC2_METADATA_SERVICE_ENDPOINT": SERVER.url},
    ]:
        Case(variables).list(variables, succeeds=False)


def instance_role():
    """Only isopod is asked, since the SDK's lookup stays disabled."""
    case = Case({"AWS_EC2_METADATA_SERVICE_ENDPOINT": f"{SERVER.url}/", "AWS_EC2_METADATA_DISABLED": ""})
    output, message = case.isopod("list")
    roles = "/latest/meta-data/iam/security-credentials/"
    expected = [("PUT", "/latest/api/token", None), ("GET", roles, "session"), ("GET", f"{roles}role", "session")]
    assert output and [(it["method"], it["path"], it["token"]) for it in SERVER.requests[:3]] == expected, message
    assert {(it["signer"], it["token"]) for it in SERVER.requests[3:]} == {(("instance", "us-east-1"), "t+/=")}


def errors():
    for status, code in [(403, "AccessDenied"), (404, "NoSuchBucket"), (400, "ExpiredToken"), (501, "NotImplemented")]:
        Case(script=[(status, {}, error(code))]).list(code, succeeds=False)
    Case(script=[None, (403, {}, "<html>no</html")]).list("an error that is not XML", succeeds=False)
    for response in [
        (503, {}, error("SlowDown")),
        (400, {}, error("RequestTimeout")),
        (502, {}, "Bad Gateway"),
        (301, {"x-amz-bucket-region": "eu-west-2"}, error("PermanentRedirect")),
        (400, {}, error("AuthorizationHeaderMalformed", "<Region>eu-west-2</Region>")),
    ]:
        Case(script=[response]).list(response)


def multipart():
    case = Case(folder=NAMES[0])
    case.objects[f"{case.prefix}large.db"] = case.save("in parts")
    assert len(SERVER.parts) > 1
    case.restore("large")
    late_error = (200, {}, error("InternalError"))
    Case(script=[None, (500, {}, error("InternalError")), None, None, late_error]).save("with errors")


for part in sys.argv[3:]:
    globals()[part]()
print("\n".join(differences) or f"{count} cases agree")
sys.exit(bool(differences))
