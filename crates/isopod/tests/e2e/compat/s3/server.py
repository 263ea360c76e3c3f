"""A recording S3 server, which is also the HTTP proxy, STS, a container's agent and the instance metadata service.

It checks signatures with the SDK's own signer.
"""

import hashlib
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote_plus, unquote, urlsplit
from xml.sax.saxutils import escape

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

BUCKET = "backups"
EXPIRY = "2999-01-01T00:00:00Z"
PAGE = 2


def secret_of(key):
    return f"secret/of+{key}="


def error(code, more=""):
    return f"<?xml version='1.0'?>\n<Error><Code>{code}</Code><Message>a &amp; b</Message>{more}</Error>"


def temporary(key):
    return json.dumps({"AccessKeyId": key, "SecretAccessKey": secret_of(key), "Token": "t+/=", "Expiration": EXPIRY})


class Server(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.reset({}, [])
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def reset(self, objects, script):
        """`script` has the status, headers and body of the next responses of S3; None stands for the usual one."""
        self.objects, self.script, self.parts, self.requests = dict(objects), list(script), {}, []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_CONNECT(self):
        self.server.requests.append({"connect": self.path})
        self.respond(403, {"Connection": "close"}, "")

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urlsplit(self.path)
        is_role = re.match("/(sts|container|latest)", url.path)
        self.respond(*(self.role(url.path) if is_role else self.s3(url)))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def respond(self, status, headers, body):
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def role(self, path):
        token = self.headers["Authorization"] or self.headers["X-aws-ec2-metadata-token"]
        form = dict(parse_qsl(self.body.decode()))
        self.server.requests.append({"method": self.command, "path": path, "token": token, "form": form})
        if path == "/sts" and form["WebIdentityToken"] == "expired":
            return 400, {}, f"<ErrorResponse>{error('ExpiredTokenException').splitlines()[1]}</ErrorResponse>"
        if path == "/sts":
            keys = (
                f"<Credentials><AccessKeyId>web</AccessKeyId><SecretAccessKey>{secret_of('web')}</SecretAccessKey>"
                f"<SessionToken>t+/=</SessionToken><Expiration>{EXPIRY}</Expiration></Credentials>"
            )
            name = "AssumeRoleWithWebIdentity"
            return 200, {}, f"<{name}Response><{name}Result>{keys}</{name}Result></{name}Response>"
        if path == "/latest/api/token":
            return 200, {}, "session"
        if path.endswith("/security-credentials/"):
            return 200, {}, "role\n"
        return 200, {}, temporary("container" if path == "/container" else "instance")

    def signer(self, url):
        """The access key and the region, if the signature is valid."""
        pattern = r"Credential=([^/]+)/\d+/([^/]+)/s3/aws4_request, ?SignedHeaders=([^,]+), ?Signature=(\w+)"
        key, region, names, signature = re.search(pattern, self.headers["Authorization"]).groups()
        signed = {name: self.headers[name] for name in names.split(";")}
        request = AWSRequest(self.command, f"http://{self.headers['Host']}{url.path}?{url.query}", signed)
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        sdk = S3SigV4Auth(Credentials(key, secret_of(key)), "s3", region)
        is_valid = sdk.signature(sdk.string_to_sign(request, sdk.canonical_request(request)), request) == signature
        is_valid &= self.headers["X-Amz-Content-Sha256"] == hashlib.sha256(self.body).hexdigest()
        is_valid &= all(name.lower() in signed for name in self.headers if name.lower().startswith("x-amz-"))
        return (key, region) if is_valid else None

    def s3(self, url):
        query, signer, host = dict(parse_qsl(url.query, True)), self.signer(url), self.headers["Host"]
        is_encoded = query.pop("encoding-type", None)
        self.server.requests.append({
            "method": self.command,
            "host": host,
            # S3 takes a bucket with or without a final slash.
            "path": re.sub(f"/{BUCKET}/$", f"/{BUCKET}", url.path),
            "query": query,
            "signer": signer,
            "token": self.headers["X-Amz-Security-Token"],
            "has length": "Content-Length" in self.headers and self.command != "DELETE",
            "body": hashlib.sha256(self.body).hexdigest() if self.command == "PUT" else None,
            "parts": sorted(re.findall(r"<(?:PartNumber|ETag)>(\w+)<", self.body.decode())) if self.command == "POST" else None,
        })
        if not signer:
            return 403, {}, error("SignatureDoesNotMatch")
        if scripted := self.server.script and self.server.script.pop(0):
            return scripted
        path = url.path if host.startswith(f"{BUCKET}.") else url.path.split(f"/{BUCKET}", 1)[1]
        key, objects = unquote(path[1:]), self.server.objects
        if not key:
            return 200, {}, self.listing(query, is_encoded)
        if "uploads" in query:
            return 200, {}, "<R><UploadId>id /+=&amp;</UploadId></R>"
        if "partNumber" in query:
            self.server.parts[query["partNumber"]] = self.body
            return 200, {"ETag": "tag" + query["partNumber"]}, ""
        if self.command == "DELETE":
            objects.pop(key, None)
            return 204, {}, ""
        if self.command in ("PUT", "POST"):
            objects[key] = self.body if self.command == "PUT" else b"".join(self.server.parts.values())
            return 200, {}, "" if self.command == "PUT" else "<CompleteMultipartUploadResult/>"
        return (200, {}, objects[key]) if key in objects else (404, {}, error("NoSuchKey"))

    def listing(self, query, is_encoded):
        prefix, after = query["prefix"], query.get("continuation-token", "+ /=")[4:]
        keys = [key for key in sorted(self.server.objects) if key.startswith(prefix) and key > after]
        keys = [key for key in keys if "/" not in key[len(prefix):]]
        text = f"<IsTruncated>{str(len(keys) > PAGE).lower()}</IsTruncated>"
        text += "<EncodingType>url</EncodingType>" if is_encoded else ""
        if len(keys) > PAGE:
            text += f"<NextContinuationToken>+ /={escape(keys[PAGE - 1])}</NextContinuationToken>"
        for key in keys[:PAGE]:
            text += f"<Contents><Key>{quote_plus(key) if is_encoded else escape(key)}</Key>"
            text += f"<LastModified>2026-01-02T03:04:05.678Z</LastModified><Size>{len(self.server.objects[key])}</Size>"
            text += "</Contents>"
        return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{text}</ListBucketResult>'
