package main

import (
	"context"
	crand "crypto/rand"
	"fmt"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// With it, a key is 90 bytes long, like that of a pod.
const prefix = "/registry/pods/a-namespace-of-some-length/a-deployment-of-some-length-7d9f8c6b5d-/"

const smallValueBytes = 256

// An operation is what one caller repeats.
type operation func()

// An operationFactory returns the operation of the caller with the given number.
type operationFactory func(client *clientv3.Client, caller int) operation

// A preparation stores the keys that the operations need.
type preparation func(ctx context.Context, client *clientv3.Client) operationFactory

type workload struct {
	callers int
	prepare preparation
}

// benches/src/bin/load/recipes.rs describes them.
var workloads = map[string]workload{
	"keys-only":      {2, list(50_000, 480, clientv3.WithKeysOnly())},
	"large-list":     {2, list(10_000, 2_000)},
	"old-pages":      {2, oldPages(1)},
	"older-pages":    {2, oldPages(3)},
	"range-watchers": {16, rangeWatchers},
	"updates":        {900, updates},
	"lookups":        {300, lookups},
	"read-txn":       {4, readTxn},
	"locks":          {300, locks},
	"stm":            {64, stm},
}

func key(number int) string {
	return fmt.Sprintf("%s%08d", prefix, number)
}

func randomValue(bytes int) string {
	value := make([]byte, bytes)
	must(crand.Read(value))
	return string(value)
}

// fill stores the keys from 0 up to count, and returns the revision after that.
func fill(ctx context.Context, client *clientv3.Client, count, valueBytes int) (revision int64) {
	const putsPerTxn = 100
	for first := 0; first < count; first += putsPerTxn {
		var puts []clientv3.Op
		for number := first; number < min(first+putsPerTxn, count); number++ {
			puts = append(puts, clientv3.OpPut(key(number), randomValue(valueBytes)))
		}
		revision = must(client.Txn(ctx).Then(puts...).Commit()).Header.Revision
	}
	return revision
}

func list(count, valueBytes int, options ...clientv3.OpOption) preparation {
	options = append(options, clientv3.WithPrefix())
	return func(ctx context.Context, client *clientv3.Client) operationFactory {
		fill(ctx, client, count, valueBytes)
		return func(client *clientv3.Client, _ int) operation {
			return func() { expectKeys(len(must(client.Get(ctx, prefix, options...)).Kvs), count) }
		}
	}
}

func oldPages(overwrites int) preparation {
	return func(ctx context.Context, client *clientv3.Client) operationFactory {
		const count, pageKeys, valueBytes = 3_000, 500, 480
		revision := fill(ctx, client, count, valueBytes)
		for range overwrites {
			fill(ctx, client, count, valueBytes)
		}

		options := []clientv3.OpOption{
			clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)),
			clientv3.WithRev(revision),
			clientv3.WithLimit(pageKeys),
		}
		return func(client *clientv3.Client, _ int) operation {
			return func() {
				// As in Kubernetes, a page starts right after the last key of the previous one.
				start := prefix
				for range count / pageKeys {
					page := must(client.Get(ctx, start, options...)).Kvs
					expectKeys(len(page), pageKeys)
					start = string(page[pageKeys-1].Key) + "\x00"
				}
			}
		}
	}
}

func rangeWatchers(ctx context.Context, client *clientv3.Client) operationFactory {
	const watchers, keysEach = 3_000, 7
	for watcher := range watchers {
		first := watcher * keysEach
		end := clientv3.WithRange(key(first + keysEach))
		events := client.Watch(ctx, key(first), end, clientv3.WithCreatedNotify())
		<-events
		go func() {
			for response := range events {
				check(response.Err())
			}
		}()
	}

	value := randomValue(smallValueBytes)
	return func(client *clientv3.Client, _ int) operation {
		return func() { must(client.Put(ctx, key(rand.N(watchers*keysEach)), value)) }
	}
}

func updates(ctx context.Context, _ *clientv3.Client) operationFactory {
	value := randomValue(smallValueBytes)
	return func(client *clientv3.Client, caller int) operation {
		own := key(caller)
		var revision int64
		return func() {
			isUnchanged := clientv3.Compare(clientv3.ModRevision(own), "=", revision)
			txn := client.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut(own, value))
			response := must(txn.Else(clientv3.OpGet(own)).Commit())
			if !response.Succeeded {
				check(fmt.Errorf("%s has changed", own))
			}
			revision = response.Header.Revision
		}
	}
}

func lookups(ctx context.Context, client *clientv3.Client) operationFactory {
	const services, instances = 1_000, 5
	value := randomValue(smallValueBytes)
	for service := range services {
		var puts []clientv3.Op
		for instance := range instances {
			puts = append(puts, clientv3.OpPut(fmt.Sprint(key(service), "/", instance), value))
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	}

	return func(client *clientv3.Client, _ int) operation {
		return func() {
			found := must(client.Get(ctx, key(rand.N(services))+"/", clientv3.WithPrefix()))
			expectKeys(len(found.Kvs), instances)
		}
	}
}

func readTxn(ctx context.Context, client *clientv3.Client) operationFactory {
	const count, gets = 10_000, 5
	fill(ctx, client, count, smallValueBytes)

	return func(client *clientv3.Client, _ int) operation {
		return func() {
			ops := make([]clientv3.Op, gets)
			for i := range ops {
				ops[i] = clientv3.OpGet(key(rand.N(count)))
			}
			for _, result := range must(client.Txn(ctx).Then(ops...).Commit()).Responses {
				expectKeys(len(result.GetResponseRange().Kvs), 1)
			}
		}
	}
}

func locks(ctx context.Context, _ *clientv3.Client) operationFactory {
	return func(client *clientv3.Client, caller int) operation {
		mutex := concurrency.NewMutex(must(concurrency.NewSession(client)), key(caller))
		return func() {
			check(mutex.Lock(ctx))
			check(mutex.Unlock(ctx))
		}
	}
}

func stm(ctx context.Context, client *clientv3.Client) operationFactory {
	const count = 10_000
	fill(ctx, client, count, smallValueBytes)

	swap := func(txn concurrency.STM) error {
		one, other := key(rand.N(count/2)), key(count/2+rand.N(count/2))
		first, second := txn.Get(one), txn.Get(other)
		txn.Put(one, second)
		txn.Put(other, first)
		return nil
	}
	return func(client *clientv3.Client, _ int) operation {
		return func() { must(concurrency.NewSTM(client, swap)) }
	}
}
