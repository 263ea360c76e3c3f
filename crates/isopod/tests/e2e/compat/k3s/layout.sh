# Writes the files of a k3s server below the current directory, with the names and key types of k3s'
# pkg/daemons/control/deps and install.sh. ADDRESS is the machine's.
data=var/lib/rancher/k3s
mkdir -p etc/rancher/k3s/config.yaml.d etc/systemd/system $data/agent $data/storage/pvc-rows_shop_data-db-0 \
    $data/server/tls $data/server/cred $data/server/db $data/server/manifests/metrics-server

cat > etc/systemd/system/k3s.service <<'END'
[Service]
EnvironmentFile=-/etc/systemd/system/k3s.service.env
ExecStart=/usr/local/bin/k3s \
    server \
	'--service-cidr' \
	'10.77.0.0/16' \
	'--secrets-encryption' \
	'--embedded-registry' \

END
cat > etc/rancher/k3s/config.yaml <<'END'
cluster-cidr: 10.76.0.0/16
cluster-domain: shop.internal
https-listen-port: 7443
tls-san: first.example.org
kubelet-arg: [max-pods=77]
kube-apiserver-arg: [audit-log-maxage=7, audit-log-path=/var/lib/rancher/k3s/server/logs/audit.log]
node-label: [zone=a]
END
echo 'tls-san+: [second.example.org]' > etc/rancher/k3s/config.yaml.d/names.yaml
echo '{mirrors: {mirrored.example.org: {endpoint: ["https://mirror.example.org"]}}}' > etc/rancher/k3s/registries.yaml
seq 1000 > $data/storage/pvc-rows_shop_data-db-0/rows

cd $data/server
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: mine, namespace: default}}' > manifests/mine.yaml
echo 'packaged: %{CLUSTER_DNS}%' | tee manifests/coredns.yaml > manifests/metrics-server/auth-reader.yaml
cat > cred/encryption-config.json <<END
{"kind":"EncryptionConfiguration","apiVersion":"apiserver.config.k8s.io/v1","resources":[{"resources":["secrets"],
"providers":[{"aescbc":{"keys":[{"name":"aescbckey","secret":"$(openssl rand -base64 32)"}]}},{"identity":{}}]}]}
END

cd tls
for ca in client server request-header; do
    openssl ecparam -name prime256v1 -genkey -noout -out $ca-ca.key
    openssl req -x509 -key $ca-ca.key -subj "/CN=k3s-$ca-ca@1700000000" -days 3650 -out $ca-ca.crt
done
# issue STEM CA SUBJECT EXTENSION: k3s appends the CA to each certificate.
issue() {
    openssl ecparam -name prime256v1 -genkey -noout -out "$1.key"
    openssl req -new -key "$1.key" -subj "$3" -addext "$4" |
        openssl x509 -req -CA "$2-ca.crt" -CAkey "$2-ca.key" -copy_extensions copy -days 365 -out "$1.crt"
    cat "$2-ca.crt" >> "$1.crt"
}
issue client-admin client /O=system:masters/CN=system:admin extendedKeyUsage=clientAuth
issue ../../agent/client-kubelet client /O=system:nodes/CN=system:node:node-1 extendedKeyUsage=clientAuth
issue serving-kube-apiserver server /CN=kube-apiserver "subjectAltName=DNS:localhost,IP:127.0.0.1,IP:$ADDRESS"
# After a rotation, the file has the current key first.
for key in current previous; do openssl genrsa -traditional -out service.$key.key 2048; done
cat service.current.key service.previous.key > service.key
echo "K10$(sha256sum server-ca.crt | cut -c-64)::server:$(openssl rand -hex 16)" > ../token
ln -s token ../agent-token

cat > ../../../../../../etc/rancher/k3s/k3s.yaml <<END
apiVersion: v1
kind: Config
clusters: [{name: default, cluster: {server: "https://127.0.0.1:7443", certificate-authority-data: $(base64 -w0 server-ca.crt)}}]
users: [{name: default, user: {client-certificate-data: $(base64 -w0 client-admin.crt), client-key-data: $(base64 -w0 client-admin.key)}}]
contexts: [{name: default, context: {cluster: default, user: default}}]
current-context: default
END
