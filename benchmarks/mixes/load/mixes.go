// The mixes. Those with fixed options are in this file, and all callers share their keys.

package main

import (
	"context"
	"fmt"
	"strings"

	"go.etcd.io/etcd/clientv3"
)

const (
	itemCount              = 20000
	putsPerFill            = 100
	listsPerPut            = 20
	registrationTTLSeconds = 60
)

var value = strings.Repeat("0123456789abcdef", 16)

// A mix runs one operation, which has a few calls, and checks the answers.
type mix func(context.Context, *caller) error

var mixes = map[string]mix{
	"get":           get,
	"put":           put,
	"half":          sometimes(2, put, get),
	"update":        update,
	"swap":          swap,
	"create-or-get": createOrGet,
	"delete-prefix": deletePrefix,
	"list-5":        sometimes(listsPerPut, put, list(5)),
	"list-100":      sometimes(listsPerPut, put, list(100)),
	"create-delete": createAndDelete,
	"txn-5":         putFive,
	"register":      register,
	"watch":         watchOnce,
	"random-range":  sometimes(listsPerPut, putListed, randomRange),
	"random-txn":    randomTxn,
	"mutex":         useMutex,
}

func sometimes(oneIn int, rare, usual mix) mix {
	return func(ctx context.Context, c *caller) error {
		if c.oneIn(oneIn) {
			return rare(ctx, c)
		}
		return usual(ctx, c)
	}
}

func item(number int) string      { return fmt.Sprintf("shop/items/%08d", number) }
func (c *caller) anyItem() string { return item(c.Intn(itemCount)) }
func (c *caller) newKey() string  { return fmt.Sprintf("shop/new/%016x", c.Uint64()) }

func unchanged(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", revision)
}

func putAll(ctx context.Context, client *clientv3.Client, count int, key func(int) string, value string) {
	for first := 0; first < count; first += putsPerFill {
		puts := make([]clientv3.Op, putsPerFill)
		for i := range puts {
			puts[i] = clientv3.OpPut(key(first+i), value)
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	}
}

func checkItems(got *clientv3.GetResponse, first, count int) error {
	isRight := len(got.Kvs) == count && got.Count == int64(count) &&
		string(got.Kvs[0].Key) == item(first) && string(got.Kvs[count-1].Key) == item(first+count-1)
	for i, kv := range got.Kvs {
		isRight = isRight && string(kv.Value) == value && (i == 0 || string(got.Kvs[i-1].Key) < string(kv.Key))
	}
	return expect(isRight, "%d items from number %d: %v", count, first, got)
}

func get(ctx context.Context, c *caller) error {
	_, err := modRevision(ctx, c, c.Intn(itemCount))
	return err
}

func modRevision(ctx context.Context, c *caller, number int) (int64, error) {
	got, err := c.client.Get(ctx, item(number))
	if err == nil {
		err = checkItems(got, number, 1)
	}
	if err != nil {
		return 0, err
	}
	return got.Kvs[0].ModRevision, nil
}

func put(ctx context.Context, c *caller) error {
	got, err := c.client.Put(ctx, c.anyItem(), value)
	if err != nil {
		return err
	}
	return expect(got.Header.Revision > c.changed.written, "a put has an old revision: %v", got)
}

func list(count int) mix {
	return func(ctx context.Context, c *caller) error {
		first := c.Intn(itemCount - count)
		got, err := c.client.Get(ctx, item(first), clientv3.WithRange(item(first+count)))
		if err != nil {
			return err
		}
		return checkItems(got, first, count)
	}
}

func update(ctx context.Context, c *caller) error {
	number := c.Intn(itemCount)
	revision, err := modRevision(ctx, c, number)
	if err != nil {
		return err
	}
	key := item(number)
	got, err := c.client.Txn(ctx).If(unchanged(key, revision)).
		Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	isRight := len(got.Responses) == 1 && got.Header.Revision > revision
	if isRight && !got.Succeeded {
		newer := got.Responses[0].GetResponseRange().GetKvs()
		isRight = len(newer) == 1 && newer[0].ModRevision > revision
	}
	return expect(isRight, "updating %s from revision %d: %v", key, revision, got)
}

func swap(ctx context.Context, c *caller) error {
	key := c.anyItem()
	got, err := c.client.Txn(ctx).If(clientv3.Compare(clientv3.Value(key), "=", value)).
		Then(clientv3.OpPut(key, value, clientv3.WithPrevKV())).Commit()
	if err != nil {
		return err
	}
	isRight := got.Succeeded && len(got.Responses) == 1
	if isRight {
		previous := got.Responses[0].GetResponsePut().GetPrevKv()
		isRight = previous != nil && string(previous.Value) == value && previous.ModRevision < got.Header.Revision
	}
	return expect(isRight, "swapping %s: %v", key, got)
}

// createOrGet finds half of its keys.
func createOrGet(ctx context.Context, c *caller) error {
	key, exists := c.newKey()+"-kept", c.oneIn(2) // With an equal seed, other mixes draw the same new keys.
	if exists {
		key = c.anyItem()
	}
	got, err := c.client.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
		Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	isRight := got.Succeeded != exists && len(got.Responses) == 1
	if isRight && exists {
		found := got.Responses[0].GetResponseRange().GetKvs()
		isRight = len(found) == 1 && string(found[0].Value) == value
	}
	return expect(isRight, "creating or getting %s: %v", key, got)
}

func deletePrefix(ctx context.Context, c *caller) error {
	prefix := c.newKey() + "/"
	for _, name := range []string{"a", "b"} {
		if _, err := c.client.Put(ctx, prefix+name, value); err != nil {
			return err
		}
	}
	got, err := c.client.Delete(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	return expect(got.Deleted == 2, "deleting %s: %v", prefix, got)
}

func createAndDelete(ctx context.Context, c *caller) error {
	key := c.newKey()
	created, err := c.client.Txn(ctx).If(unchanged(key, 0)).Then(clientv3.OpPut(key, value)).Commit()
	if err != nil {
		return err
	}
	got, err := c.client.Txn(ctx).If(unchanged(key, created.Header.Revision)).
		Then(clientv3.OpDelete(key)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	isDeleted := len(got.Responses) == 1 && got.Responses[0].GetResponseDeleteRange().GetDeleted() == 1
	return expect(created.Succeeded && got.Succeeded && isDeleted, "creating and deleting: %v, %v", created, got)
}

func putFive(ctx context.Context, c *caller) error {
	puts := make([]clientv3.Op, 5)
	distance := itemCount / len(puts)
	first := c.Intn(distance)
	for i := range puts {
		puts[i] = clientv3.OpPut(item(first+i*distance), value)
	}
	got, err := c.client.Txn(ctx).If(unchanged("shop/none", 0)).Then(puts...).Commit()
	if err != nil {
		return err
	}
	return expect(got.Succeeded && len(got.Responses) == len(puts), "five puts: %v", got)
}

func watchOnce(ctx context.Context, c *caller) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key := c.newKey()
	responses := c.client.Watch(ctx, key, clientv3.WithCreatedNotify())
	if created := <-responses; !created.Created {
		return fmt.Errorf("no watch on %s: %v", key, created.Err())
	}
	written, err := c.client.Put(ctx, key, value)
	if err != nil {
		return err
	}
	got, isOpen := <-responses
	if !isOpen {
		return fmt.Errorf("the watch on %s has ended: %v", key, ctx.Err())
	}
	isRight := len(got.Events) == 1 && got.Events[0].Kv.ModRevision == written.Header.Revision
	return expect(isRight, "watching %s: %v", key, got)
}

func register(ctx context.Context, c *caller) error {
	lease, err := c.client.Grant(ctx, registrationTTLSeconds)
	if err != nil {
		return err
	}
	written, err := c.client.Put(ctx, c.newKey(), value, clientv3.WithLease(lease.ID))
	if err != nil {
		return err
	}
	revoked, err := c.client.Revoke(ctx, lease.ID)
	if err != nil {
		return err
	}
	return expect(revoked.Header.Revision > written.Header.Revision, "a revocation has deleted no key: %v", revoked)
}
