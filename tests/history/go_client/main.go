// A program that uses etcd's Go client for mutexes, elections and caches: `go_client ENDPOINT...`.
//
// It reads one command from each line of its input, and answers with one line of JSON. ../applications.py sends them.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
)

const patience = 60 * time.Second

var (
	client *clientv3.Client
	// Guards the fields of all contenders and caches.
	guard sync.Mutex
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// A contender is a mutex or an election, with a session of its own.
type contender struct {
	session  *concurrency.Session
	mutex    *concurrency.Mutex
	election *concurrency.Election
	token    int64
	failed   bool
}

func newContender(kind, name, ttl string) *contender {
	seconds, err := strconv.Atoi(ttl)
	check(err)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(seconds))
	check(err)
	if kind == "lock" {
		return &contender{session: session, mutex: concurrency.NewMutex(session, name)}
	}
	return &contender{session: session, election: concurrency.NewElection(session, name)}
}

func (c *contender) take() (int64, error) {
	if c.mutex == nil {
		err := c.election.Campaign(context.Background(), "value")
		return c.election.Rev(), err
	}
	if err := c.mutex.Lock(context.Background()); err != nil {
		return 0, err
	}
	return c.mutex.Header().Revision, nil
}

// acquire returns at once. No earlier attempt may still run.
func (c *contender) acquire() {
	c.token, c.failed = 0, false
	go func() {
		token, err := c.take()
		guard.Lock()
		defer guard.Unlock()
		c.token, c.failed = token, err != nil
	}()
}

func (c *contender) release(ctx context.Context) error {
	if c.mutex == nil {
		return c.election.Resign(ctx)
	}
	return c.mutex.Unlock(ctx)
}

// state renews the lease at once, because the session does so only after a third of the TTL.
func (c *contender) state(ctx context.Context) interface{} {
	_, err := client.KeepAliveOnce(ctx, c.session.Lease())
	if err == rpctypes.ErrLeaseNotFound {
		return "lost"
	}
	check(err)
	guard.Lock()
	defer guard.Unlock()
	if c.failed {
		return "lost"
	}
	if c.token == 0 {
		return "waiting"
	}
	return c.token
}

// A cache lists and watches, and lists again only after a compaction, as Kubernetes does.
type cache struct {
	Items        map[string]string `json:"items"`
	WasCompacted bool              `json:"was_compacted"`
}

func (c *cache) list(prefix string) int64 {
	listed, err := client.Get(context.Background(), prefix, clientv3.WithPrefix())
	check(err)
	guard.Lock()
	defer guard.Unlock()
	c.WasCompacted = c.Items != nil
	c.Items = map[string]string{}
	for _, item := range listed.Kvs {
		c.Items[string(item.Key[len(prefix):])] = string(item.Value)
	}
	return listed.Header.Revision
}

// follow returns when a server has accepted the watch. A start of 0 means "from now on".
func (c *cache) follow(prefix string, start int64) {
	go c.receive(prefix, client.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithRev(start)))
}

func (c *cache) receive(prefix string, responses clientv3.WatchChan) {
	for response := range responses {
		if response.Err() == rpctypes.ErrCompacted {
			c.follow(prefix, c.list(prefix)+1)
			return
		}
		check(response.Err())
		c.apply(prefix, response.Events)
	}
}

func (c *cache) apply(prefix string, events []*clientv3.Event) {
	guard.Lock()
	defer guard.Unlock()
	for _, event := range events {
		key := string(event.Kv.Key[len(prefix):])
		if event.Type == clientv3.EventTypeDelete {
			delete(c.Items, key)
		} else {
			c.Items[key] = string(event.Kv.Value)
		}
	}
}

var (
	contenders = map[string]*contender{}
	caches     = map[string]*cache{}
)

func run(command, name string, arguments []string) interface{} {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	switch command {
	case "prepare":
		contenders[name] = newContender(arguments[0], arguments[1], arguments[2])
	case "acquire":
		contenders[name].acquire()
	case "release":
		check(contenders[name].release(ctx))
	case "close":
		check(contenders[name].session.Close())
	case "state":
		return contenders[name].state(ctx)
	case "follow":
		caches[name] = &cache{}
		start := caches[name].list(name) + 1
		if arguments[0] == "now" {
			start = 0
		}
		caches[name].follow(name, start)
	case "cached":
		return caches[name]
	default:
		panic("unknown command: " + command)
	}
	return nil
}

func main() {
	var err error
	client, err = clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	check(err)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		answer := run(words[0], words[1], words[2:])
		guard.Lock()
		check(json.NewEncoder(os.Stdout).Encode(answer))
		guard.Unlock()
	}
}
