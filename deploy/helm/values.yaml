image: axon:0.1.0
imagePullSecrets: []

# Replicas beyond the voters are standbys. You can change their number at any time.
replicas: 3
# The voters of a new cluster. To change them later, also run `axon config set voters`.
voters: 3

# A Secret with the keys `secret` and `token`. If empty, the chart creates one, which needs `helm install`: tools that only render
# the templates would replace it each time.
existingSecret: ""

# The port for clients; etcd's is 2379. Peers use the next one.
port: 9000

# Listen on IPv6, too. Needed if that is the only or the first address family of the pods.
ipv6: false

# Networks whose clients are served without TLS, such as 10.244.0.0/16. They still need credentials, which they send unencrypted.
plaintextClients: []

# A Secret with the key `ca.crt`. Clients then need a certificate of that CA.
clientCASecret: ""
# With `optional`, the token or a password is accepted instead of a certificate.
clientAuth: required
# A Secret with the key `ca.crl`: the revocation list of that CA.
clientCRLSecret: ""

# The first user, who may do everything. A job creates it if the cluster has no users.
admin:
  name: ""
  # A Secret with the key `password`.
  passwordSecret: ""
  # The job needs a shell: an image with a statically linked /bin/busybox.
  shellImage: busybox:1.37-musl

storage:
  size: 20Gi
  className: ""

resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

archive:
  # s3://BUCKET/PATH
  url: ""
  # A Secret with the key `archive.key`. Keep a copy outside of Kubernetes.
  keySecret: ""
  # A Secret with the AWS_ variables; not needed if the service account has a role.
  credentialsSecret: ""

serviceAccountName: ""

# No two pods share a value of this label. Empty for a Kubernetes with a single node.
topologyKey: kubernetes.io/hostname

clusterDomain: cluster.local

# Further flags of `axon-server run`.
extraArgs: []
