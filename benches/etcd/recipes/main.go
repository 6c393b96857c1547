// Command recipes runs one workload through etcd's own Go client, for `load recipes`.
//
// It stores the keys of the workload, prints "ready", and waits for a line on its standard input.
// Then it repeats the operation for the given time, and prints how many operations have ended and
// how many seconds they took. Any error ends the program.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The callers of a workload share this many clients.
const clientCount = 10

func main() {
	name := flag.String("workload", "", "the workload")
	endpoints := flag.String("endpoints", "", "the nodes, separated by commas")
	duration := flag.Duration("duration", 5*time.Second, "how long the operation is repeated")
	flag.Parse()

	work, isKnown := workloads[*name]
	if !isKnown {
		log.Fatalf("unknown workload %q", *name)
	}

	nodes := strings.Split(*endpoints, ",")
	clients := make([]*clientv3.Client, clientCount)
	for i := range clients {
		// As in etcd's own benchmark, a client stays with one node.
		clients[i] = must(clientv3.New(clientv3.Config{Endpoints: []string{nodes[i%len(nodes)]}}))
	}

	ctx := context.Background()
	newOperation := work.prepare(ctx, clients[0])
	operations := make([]operation, work.callers)
	for caller := range operations {
		operations[caller] = newOperation(clients[caller%clientCount], caller)
	}

	fmt.Println("ready")
	must(bufio.NewReader(os.Stdin).ReadString('\n'))

	begun := time.Now()
	count := repeat(operations, begun.Add(*duration))
	fmt.Println(count, time.Since(begun).Seconds())
}

// repeat runs each operation in a loop of its own until end, and returns the number of runs.
func repeat(operations []operation, end time.Time) int64 {
	var count atomic.Int64
	var callers sync.WaitGroup
	for _, run := range operations {
		callers.Go(func() {
			for time.Now().Before(end) {
				run()
				count.Add(1)
			}
		})
	}
	callers.Wait()
	return count.Load()
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func expectKeys(got, want int) {
	if got != want {
		log.Fatalf("read %d keys instead of %d", got, want)
	}
}
