# Settings of isopod.service: every flag of `isopod server`, without its dashes; see isopod-server(1).
# The service reads them when it starts: systemctl restart isopod (on an agent: systemctl restart isopod-agent)

# Additional hostnames and IP addresses for the API server's certificate.
#tls-san: [api.example.org]

# Do not change these after the cluster is created.
#node-name: kitchen
#cluster-cidr: 10.42.0.0/16
#service-cluster-ip-range: 10.43.0.0/16

#log-level: info
