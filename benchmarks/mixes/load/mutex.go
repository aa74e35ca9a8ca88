// The mix in which all callers contend for one much used lock.

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	lockName    = "shop/lock"
	earlierUses = 20000
	// A caller waits for all the others, so the deadline of one operation is too short.
	lockDeadline = 30 * time.Second
)

var holderCount atomic.Int32

// wearLock leaves a deleted key for each earlier use, as programs do that open a session each time.
func wearLock(ctx context.Context, client *clientv3.Client) {
	putAll(ctx, client, earlierUses, func(number int) string { return fmt.Sprintf("%s/%x", lockName, number) }, "")
	must(client.Delete(ctx, lockName+"/", clientv3.WithPrefix()))
}

func useMutex(_ context.Context, c *caller) error {
	ctx, cancel := context.WithTimeout(context.Background(), lockDeadline)
	defer cancel()
	session, err := concurrency.NewSession(c.client, concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, lockName)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	holders := holderCount.Add(1)
	err = get(ctx, c)
	holderCount.Add(-1)
	if err == nil {
		err = mutex.Unlock(ctx)
	}
	if err != nil {
		return err
	}
	return expect(holders == 1, "the lock has %d holders", holders)
}
