// Connects to one endpoint with TLS, learns the others with Sync, and writes through them.
// It prints the endpoints that it has learned.
//
// usage: sync ENDPOINT CA_FILE USER PASSWORD
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	pem, err := os.ReadFile(os.Args[2])
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)

	client, err := clientv3.New(clientv3.Config{
		Endpoints:   os.Args[1:2],
		DialTimeout: time.Minute,
		TLS:         &tls.Config{RootCAs: roots},
		Username:    os.Args[3],
		Password:    os.Args[4],
	})
	check(err)
	defer client.Close()

	check(client.Sync(ctx))
	endpoints := slices.Sorted(slices.Values(client.Endpoints()))
	for _, endpoint := range endpoints {
		_, err = client.Status(ctx, endpoint)
		check(err)
		_, err = client.Put(ctx, "synced", endpoint)
		check(err)
	}
	fmt.Println(endpoints)
}
