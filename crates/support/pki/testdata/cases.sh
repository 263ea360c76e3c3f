#!/bin/sh
# Makes certificates and keys in the current directory, as administrators do, and prints one case a line:
#   NAME ROLES
# NAME.roots is trusted, NAME.chain is presented with NAME.pem for the host web.test, and ROLES says where Go accepts it
# two days from now: both, server, client, none, or unusable if it cannot even be loaded.
set -eu
here=$(dirname "$0")
SAN='subjectAltName=DNS:web.test'
CA='basicConstraints=critical,CA:TRUE'

ec() { openssl ecparam -genkey -noout -name "$2" -out "$1.key"; }

# cert NAME ISSUER KEY EXTENSIONS [OPTION...]: ISSUER may be "self". Extensions are separated by "|"; none is version 1.
cert() {
    name=$1 issuer=$2 extensions=$4
    cp "$3.key" "$name.signer"
    public=$3.public
    [ -e "$public" ] || openssl pkey -pubout -in "$3.key" -out "$public"
    shift 4
    # From OpenSSL 3.2 on, only this command writes version 1.
    if [ -z "$extensions" ] && openssl req -help 2>&1 | grep -q x509v1; then
        [ "$issuer" = self ] || set -- -CA "$issuer.crt" -CAkey "$issuer.signer" "$@"
        openssl req -new -x509v1 -config /dev/null -key "$name.signer" -subj "${SUBJECT:-/CN=$name}" -days 30 \
            -set_serial "${SERIAL:-7}" "$@" -out "$name.crt"
        return
    fi
    if [ -n "$extensions" ]; then
        echo "$extensions" | tr '|' '\n' >extensions
        set -- -extfile extensions "$@"
    fi
    if [ "$issuer" = self ]; then
        set -- -key "$name.signer" "$@"
    else
        set -- -force_pubkey "$public" -CA "$issuer.crt" -CAkey "$issuer.signer" "$@"
    fi
    openssl x509 -new -subj "${SUBJECT:-/CN=$name}" -days 30 -set_serial "${SERIAL:-7}" "$@" -out "$name.crt"
}

# add NAME ROLES ROOT CERTIFICATE...: the key is that of the first certificate.
add() {
    echo "$1 $2"
    case_name=$1
    cp "$3.crt" "$1.roots"
    cp "$4.signer" "$1.pem"
    shift 3
    for each; do cat "$each.crt"; done >"$case_name.chain"
}

# leaf NAME ROLES KEY EXTENSIONS [OPTION...]: issued by the usual root.
leaf() {
    leaf_name=$1 roles=$2
    shift 2
    cert "$leaf_name" root "$@"
    add "$leaf_name" "$roles" root "$leaf_name"
}

# root NAME ROLES KEY EXTENSIONS [OPTION...]: another root, with a usual leaf.
root() {
    root_name=$1 roles=$2
    shift 2
    cert "$root_name" self "$@"
    cert issued "$root_name" p256 "$SAN"
    add "$root_name" "$roles" "$root_name" issued
}

# middle NAME ROLES EXTENSIONS LEAF_EXTENSIONS [OPTION...]: an intermediate of the usual root, with a leaf.
middle() {
    middle_name=$1 roles=$2 own=$3 below=$4
    shift 4
    cert "$middle_name" root other "$own" "$@"
    cert issued "$middle_name" p256 "$below"
    add "$middle_name" "$roles" root issued "$middle_name"
}

for key in p256 other third; do ec $key prime256v1; done
ec p384 secp384r1
ec p521 secp521r1
ec k256 secp256k1
openssl genpkey -algorithm ed25519 -out ed25519.key
openssl genpkey -algorithm ed448 -out ed448.key
openssl genrsa -out rsa1024.key 1024
openssl genrsa -3 -out rsa-exponent3.key 1536
openssl genrsa -primes 3 -out rsa-primes3.key 2048
cp "$here/rsa-own.pem" rsa2048.key
cp "$here/rsa-8192.pem" rsa8192.key
cert root self third "$CA"

# Key types.
for key in p256 p384 p521 ed25519 rsa1024 rsa2048 rsa8192 rsa-exponent3 rsa-primes3; do leaf $key both $key "$SAN"; done
for key in k256 ed448; do leaf $key unusable $key "$SAN"; done
for key in p384 p521 ed25519 rsa1024 rsa8192; do root "root-$key" both $key "$CA"; done

# Signature algorithms.
leaf sha384 both p256 "$SAN" -sha384
leaf sha512 both p256 "$SAN" -sha512
leaf sha1 none p256 "$SAN" -sha1
root root-sha1 both other "$CA" -sha1
cert pss root-rsa1024 p256 "$SAN" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
add pss both root-rsa1024 pss
cert pss-salt root-rsa1024 p256 "$SAN" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:20
add pss-salt none root-rsa1024 pss-salt

# Key encodings.
add pkcs8 both root p521
openssl pkey -in p521.key -out pkcs8.pem
add pkcs1 both root rsa2048
openssl rsa -traditional -in rsa2048.key -out pkcs1.pem
add parameters-first both root p256
{ openssl ecparam -name prime256v1 && cat p256.key; } >parameters-first.pem
add no-public-key both root p384
openssl ec -no_public -in p384.key -out no-public-key.pem
add compressed-point both root p256
openssl ec -conv_form compressed -in p256.key -out compressed-point.pem
add mislabelled both root p256
sed 's/EC PRIVATE/RSA PRIVATE/' p256.key >mislabelled.pem
add explicit-curve unusable root p256
openssl ec -param_enc explicit -in p256.key -out explicit-curve.pem
add encrypted unusable root p256
openssl pkey -aes128 -passout pass:secret -in p256.key -out encrypted.pem
add other-key unusable root p256
cp other.key other-key.pem

# PEM: each filter is applied to all three files.
pem() {
    add "$1" "$2" root p256
    for file in "$1.roots" "$1.chain" "$1.pem"; do
        sh -c "$3" <"$file" >filtered
        mv filtered "$file"
    done
}
pem crlf both "sed 's/\$/\r/'"
pem text-around both 'echo "Bag Attributes: a"; cat; echo "the end"'
pem no-final-newline both 'head -c -1'
pem spaces both "sed 's/\$/ \t/; /-----/!s/^/  /'"
pem one-long-line both "tr -d '\n' | sed 's/\([A-Z]\)-----\(M\)/\1-----\n\2/; s/-----END/\n&/'"
pem broken-block-first both 'printf -- "-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n"; cat'
pem headers none "sed '1a Comment: a'"
pem indented unusable "sed 's/^/ /'"
add one-file both root p256
cat p256.key p256.crt | tee one-file.pem >one-file.chain

# Versions, and certificates that are their own root.
leaf version1 client p256 ''
root root-version1 both other ''
cert self-ca self p256 "$SAN|$CA"
add self-ca both self-ca self-ca
cert self-leaf self p256 "$SAN"
add self-leaf both self-leaf self-leaf
add self-untrusted none root self-ca
add leaf-trusted both p256 p256
cert self-expired self p256 "$SAN|$CA" -days 1
add self-expired none self-expired self-expired
cert self-server self p256 "$SAN|$CA|extendedKeyUsage=serverAuth"
add self-server server self-server self-server
leaf leaf-is-ca both p256 "$SAN|$CA"
SERIAL=-7 leaf negative-serial both p256 "$SAN"
SERIAL=0 leaf zero-serial both p256 "$SAN"
leaf until-9000 both p256 "$SAN" -days 2600000

# Names.
SUBJECT=/CN=web.test leaf common-name client p256 'basicConstraints=CA:FALSE'
SUBJECT=/ leaf no-subject both p256 'subjectAltName=critical,DNS:web.test'
leaf wildcard both p256 'subjectAltName=DNS:*.test'
leaf upper-case both p256 'subjectAltName=DNS:WEB.Test'
leaf odd-neighbours both p256 'subjectAltName=DNS:a_b.,DNS:*,DNS:1.2.3.4,URI:urn:a,email:a,RID:1.2.3,DNS:web.test'
leaf other-names client p256 'subjectAltName=DNS:*,DNS:*.web.test,DNS:w*.test,DNS:web.*,DNS:web.test.,IP:127.0.0.1'

# Usages and other extensions.
leaf server-only server p256 "$SAN|extendedKeyUsage=serverAuth"
leaf client-only client p256 "$SAN|extendedKeyUsage=critical,clientAuth"
leaf any-usage both p256 "$SAN|extendedKeyUsage=anyExtendedKeyUsage"
leaf unknown-usage none p256 "$SAN|extendedKeyUsage=1.2.3"
leaf no-digital-signature both p256 "$SAN|keyUsage=critical,keyEncipherment"
leaf unknown-extension both p256 "$SAN|1.2.3=ASN1:NULL"
leaf unknown-critical none p256 "$SAN|1.2.3=critical,ASN1:NULL"
leaf critical-policies both p256 "$SAN|certificatePolicies=critical,1.2.3"
leaf expired none p256 "$SAN" -days 1

# Roots.
root root-expired none other "$CA" -days 1
root root-no-ca none other 'basicConstraints=CA:FALSE'
root root-no-constraints none other 'keyUsage=keyCertSign'
root root-no-signing none other "$CA|keyUsage=digitalSignature"
root root-unknown-critical none other "$CA|1.2.3=critical,ASN1:NULL"
root root-client-only client other "$CA|extendedKeyUsage=clientAuth"
root root-constrained none other "$CA|nameConstraints=permitted;DNS:example"
SUBJECT=/CN=root cert impostor self other "$CA"
add impostor none impostor p256
add same-names both root p256
cat impostor.crt root.crt >same-names.roots

# Chains.
middle chain both "$CA" "$SAN"
cert second chain p384 "$CA"
cert deep second p256 "$SAN"
add any-order both root deep root impostor chain self-ca second
add incomplete none root deep second
add intermediate-trusted both second deep
add leaf-last unusable root deep
cat second.crt chain.crt deep.crt >leaf-last.chain
middle middle-version1 none '' "$SAN"
middle middle-no-ca none 'basicConstraints=CA:FALSE' "$SAN"
middle middle-no-signing none "$CA|keyUsage=digitalSignature" "$SAN"
middle middle-expired none "$CA" "$SAN" -days 1
middle middle-server-only server "$CA|extendedKeyUsage=serverAuth" "$SAN"
middle path-length both "$CA,pathlen:0" "$SAN"
cert second path-length p384 "$CA"
add path-too-long none root deep second path-length
SUBJECT=/CN=chain cert renewed root other "$CA" -days 1
cert issued chain p256 "$SAN"
add expired-beside-valid both root issued renewed chain

# Name constraints and policies.
constrained() { middle "$1" "$2" "$CA|nameConstraints=$3" "$SAN${4:-}"; }
constrained permitted both 'critical,permitted;DNS:TEST'
constrained permitted-below both 'permitted;DNS:.test'
constrained permitted-suffix none 'permitted;DNS:eb.test'
constrained permitted-one-of-two none 'permitted;DNS:test' ',DNS:a.example'
constrained excluded none 'excluded;DNS:web.test'
constrained excluded-wildcard none 'excluded;DNS:a.example' ',DNS:*.example'
constrained permitted-address both 'permitted;IP:10.0.0.0/255.0.0.0' ',IP:10.1.2.3'
constrained other-address none 'permitted;IP:10.0.0.0/255.0.0.0' ',IP:fd00::1'
constrained excluded-address none 'excluded;IP:10.0.0.0/255.240.0.0' ',IP:10.1.2.3'
constrained permitted-email both 'permitted;email:example' ',email:a@b.example'
constrained other-email none 'permitted;email:b@example' ',email:a@example'
constrained permitted-uri both 'permitted;URI:.example' ',URI:spiffe://u@a.example:1/b'
constrained uri-without-host none 'permitted;DNS:test' ',URI:urn:a'
constrained unknown-constraint both 'permitted;RID:1.2.3'
constrained critical-unknown-constraint none 'critical,permitted;RID:1.2.3'
POLICY="$CA|certificatePolicies=1.2.3|policyConstraints=critical,requireExplicitPolicy:0"
middle policy both "$POLICY" "$SAN|certificatePolicies=1.2.3"
middle policy-missing none "$POLICY" "$SAN"
middle policy-other none "$POLICY" "$SAN|certificatePolicies=1.2.4"
middle policy-mapped both "$POLICY|policyMappings=1.2.3:1.2.4" "$SAN|certificatePolicies=1.2.4"
middle policy-any both "$POLICY" "$SAN|certificatePolicies=anyPolicy"
middle policy-any-inhibited none "$POLICY|inhibitAnyPolicy=0" "$SAN|certificatePolicies=anyPolicy"

# Every extension that is understood.
INFO='crlDistributionPoints=URI:http://a/b|authorityInfoAccess=OCSP;URI:http://a|extendedKeyUsage=serverAuth,clientAuth'
LIMITS='permitted;DNS:test,permitted;IP:10.0.0.0/255.0.0.0,permitted;email:a@b.c,permitted;URI:.d,excluded;DNS:x.test'
cert full-root self ed25519 "$CA,pathlen:1|keyUsage=critical,keyCertSign|nameConstraints=excluded;email:c.c"
cert full-middle full-root ed25519 "$POLICY|$INFO|nameConstraints=critical,$LIMITS|policyMappings=1.2.3:1.2.4|inhibitAnyPolicy=1"
SUBJECT=/C=US/O=a/emailAddress=a@b cert full-leaf full-middle ed25519 \
    "$SAN,DNS:y.test,IP:10.0.0.1,email:a@b.c,URI:s://u@c.d:1/e|$INFO|certificatePolicies=1.2.4|keyUsage=digitalSignature"
add full both full-root full-leaf full-middle
