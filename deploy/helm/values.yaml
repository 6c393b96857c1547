image: axon:0.3.0
imagePullSecrets: []

# The images of the pod that rolls out changes, and of the jobs. The first one must have `kubectl` in
# its path, and the second one a statically linked /bin/busybox.
kubectlImage: registry.k8s.io/kubectl:v1.34.3
shellImage: busybox:1.37-musl

# Replicas beyond the number of voters are standbys. You can add or remove standbys at any time.
replicas: 3
# The number of voters. A change takes effect once all pods have restarted.
voters: 3

# Optional: the pods join only the cluster with this id, and `helm install` creates none. Put the id in
# quotes. A restore or a recovery gives a cluster a new id.
expectedClusterId: ""

# A Secret with the keys `secret` and `token`. If empty, `helm install` creates one. Required for
# tools that only render the templates, such as Argo CD and `helm template`.
existingSecret: ""

# The client port (etcd uses 2379). Peers use the next port number.
port: 9000

# Also listen on IPv6. Required if IPv6 is the pods' only or primary address family.
ipv6: false

# Networks whose clients are served without TLS, such as 10.244.0.0/16. They still need credentials, which they send unencrypted.
plaintextClients: []

# A Secret with the key `ca.crt`. Clients then need a certificate signed by that CA.
clientCASecret: ""
# With `optional`, the token or a password is accepted instead of a certificate.
clientAuth: required
# A Secret with the key `ca.crl`, which holds that CA's revocation list.
clientCRLSecret: ""

# The first user, who has full access. A job creates this user if the cluster has no users.
admin:
  name: ""
  # A Secret with the key `password`.
  passwordSecret: ""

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

# Each pod is scheduled on a node with a different value for this label. Leave it empty on a
# single-node Kubernetes cluster.
topologyKey: kubernetes.io/hostname

clusterDomain: cluster.local

# Additional flags for `axon-server run`.
extraArgs: []
