// Takes the place of etcd's server module. Kubernetes's tests import only its package `embed`.
module go.etcd.io/etcd/server/v3

go 1.26.0

require go.etcd.io/etcd/client/pkg/v3 v3.7.5
