// Load runs mixes of requests through etcd's Go client, with a deadline and on all endpoints.
//
// It fills the store and prints an empty line. Then it reads lines of "MIX CALLERS SECONDS SEED", and answers each
// with a line of JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
)

const (
	clientCount   = 8
	deadline      = 5 * time.Second
	setUpDeadline = 2 * time.Minute
)

var errWrong = errors.New("wrong answer")

// expect returns errWrong, with a description, unless the answer is right.
func expect(isRight bool, format string, values ...any) error {
	if isRight {
		return nil
	}
	return fmt.Errorf("%w: %s", errWrong, fmt.Sprintf(format, values...))
}

// A caller runs one operation after the other.
type caller struct {
	*rand.Rand
	client          *clientv3.Client
	listed, changed *share
}

func (c *caller) oneIn(n int) bool { return c.Intn(n) == 0 }

// A tally counts the operations of one turn. Answered includes Wrong.
type tally struct {
	Answered   int     `json:"answered"`
	Wrong      int     `json:"wrong"`
	Failed     int     `json:"failed"`
	FirstError string  `json:"first_error"`
	Seconds    float64 `json:"seconds"`
	P99Ms      float64 `json:"p99_ms"`

	lock    sync.Mutex
	timesMs []float64
}

func (t *tally) add(took time.Duration, err error) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.timesMs = append(t.timesMs, took.Seconds()*1000)
	switch {
	case err == nil:
		t.Answered++
	case errors.Is(err, errWrong):
		t.Answered++
		t.Wrong++
	default:
		t.Failed++
	}
	if err != nil && t.FirstError == "" {
		t.FirstError = err.Error()
	}
}

// runTurn lets each caller run at least one operation.
func runTurn(operation mix, callers []*caller, seconds float64) *tally {
	var running sync.WaitGroup
	result := &tally{}
	began := time.Now()
	for _, c := range callers {
		running.Add(1)
		go func(c *caller) {
			defer running.Done()
			for hasTime := true; hasTime; hasTime = time.Since(began).Seconds() < seconds {
				ctx, cancel := context.WithTimeout(context.Background(), deadline)
				called := time.Now()
				err := operation(ctx, c)
				result.add(time.Since(called), err)
				cancel()
			}
		}(c)
	}
	running.Wait()
	result.Seconds = time.Since(began).Seconds()
	sort.Float64s(result.timesMs)
	result.P99Ms = result.timesMs[len(result.timesMs)*99/100]
	return result
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func connect(files transport.TLSInfo, endpoints ...string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: must(files.ClientConfig())}))
}

// fill writes all keys, and waits until every member has them.
func fill(client *clientv3.Client, files transport.TLSInfo) (listed, changed *folder) {
	ctx, cancel := context.WithTimeout(context.Background(), setUpDeadline)
	defer cancel()
	wearLock(ctx, client)
	putAll(ctx, client, itemCount, item, value)
	listed = newFolder(ctx, client, "shop/listed/")
	changed = newFolder(ctx, client, "shop/changed/")
	for _, endpoint := range client.Endpoints() {
		member := connect(files, endpoint)
		must(member.Get(ctx, item(0)))
		member.Close()
	}
	return listed, changed
}

func main() {
	var files transport.TLSInfo
	endpoints := flag.String("endpoints", "", "client URLs, separated by commas")
	flag.StringVar(&files.TrustedCAFile, "cacert", "", "the authority's certificate")
	flag.StringVar(&files.CertFile, "cert", "", "the certificate of a user who may write below shop/")
	flag.StringVar(&files.KeyFile, "key", "", "its key")
	flag.Parse()

	var clients [clientCount]*clientv3.Client
	for i := range clients {
		clients[i] = connect(files, strings.Split(*endpoints, ",")...)
	}
	listed, changed := fill(clients[0], files)
	fmt.Println()

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var count int
		var seconds float64
		var seed int64
		must(fmt.Sscan(lines.Text(), &name, &count, &seconds, &seed))
		seeds := rand.New(rand.NewSource(seed))
		callers := make([]*caller, count)
		for i := range callers {
			random := rand.New(rand.NewSource(seeds.Int63()))
			callers[i] = &caller{random, clients[i%clientCount], listed.share(i, count), changed.share(i, count)}
		}
		fmt.Printf("%s\n", must(json.Marshal(runTurn(mixes[name], callers, seconds))))
	}
}
