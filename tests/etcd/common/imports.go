// Package imports makes `go mod tidy` keep the package that run.sh tests, and what its tests need.
package imports

import _ "go.etcd.io/etcd/tests/v3/common"
