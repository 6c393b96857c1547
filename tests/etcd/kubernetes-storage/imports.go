// Package imports makes `go mod tidy` keep the package that run.sh tests, and what its tests need.
package imports

import _ "k8s.io/apiserver/pkg/storage/etcd3"
