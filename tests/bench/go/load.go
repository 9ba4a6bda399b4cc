// Command load measures one kind of request through etcd's own client.
//
// It prints the microseconds of the whole run, and then those of each request, one in a line.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

var (
	endpoint    = flag.String("endpoint", "", "the server")
	kind        = flag.String("kind", "", "the kind of request: see Kind in go.rs")
	clients     = flag.Int("clients", 1, "requests at once, or watchers")
	connections = flag.Int("connections", 1, "connections, which the clients share")
	prefix      = flag.String("prefix", "/", "the beginning of all keys")
	keys        = flag.Int("keys", 1, "the number of keys")
	valueBytes  = flag.Int("value-bytes", 0, "the length of each value")
	duration    = flag.Duration("time", time.Second, "for how long")
)

const (
	// As kubectl asks.
	pageKeys = 500
	pages    = 20
	// Below etcd's limit of 128 operations.
	batchKeys = 100
	// Changes between an old revision and the present.
	changes = 60000
	// Repetitions of a request that needs preparation.
	rounds = 3
	// Each put meets watchers that rest.
	watchPause = 20 * time.Millisecond
	patience   = 2 * time.Minute
	// A compaction may continue after its response.
	compactionTime = 2 * time.Second
)

type bench struct {
	context.Context
	pool  []*clientv3.Client
	value string
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(what string, found, expected int) {
	if found != expected {
		log.Fatalf("found %d %s, expected %d", found, what, expected)
	}
}

func key(number int) string {
	return fmt.Sprintf("%s%08d", *prefix, number)
}

func (b bench) connection(client int) *clientv3.Client {
	return b.pool[client%len(b.pool)]
}

func (b bench) put(client, number int) {
	_, err := b.connection(client).Put(b, key(number), b.value)
	check(err)
}

// read returns a response whose values are all complete.
func (b bench) read(client int, from string, options ...clientv3.OpOption) *clientv3.GetResponse {
	response, err := b.connection(client).Get(b, from, options...)
	check(err)
	for _, found := range response.Kvs {
		expect("bytes", len(found.Value), *valueBytes)
	}
	return response
}

// revisions returns the revision of each key that an earlier run has left, and 0 for the others.
func (b bench) revisions() []int64 {
	found := map[string]int64{}
	for _, pair := range must(b.pool[0].Get(b, *prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())).Kvs {
		found[string(pair.Key)] = pair.ModRevision
	}
	revisions := make([]int64, *keys)
	for number := range revisions {
		revisions[number] = found[key(number)]
	}
	return revisions
}

// updater changes objects as Kubernetes does. No two clients share one.
func (b bench) updater(client int, seen []int64) func() {
	share := *keys / *clients
	return func() {
		own := client*share + rand.Intn(share)
		name := key(own)
		isUnchanged := clientv3.Compare(clientv3.ModRevision(name), "=", seen[own])
		txn := b.connection(client).Txn(b).If(isUnchanged)
		response, err := txn.Then(clientv3.OpPut(name, b.value)).Else(clientv3.OpGet(name)).Commit()
		check(err)
		if !response.Succeeded {
			log.Fatalf("%s was changed by another client", name)
		}
		seen[own] = response.Header.Revision
	}
}

// list reads each page at the revision of the first one.
func (b bench) list(client int, rangeEnd string) {
	from, end := *prefix, clientv3.WithRange(rangeEnd)
	count, revision := 0, int64(0)
	for number := 0; number < pages; number++ {
		page := b.read(client, from, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if revision == 0 {
			revision = page.Header.Revision
		}
		expect("remaining keys", int(page.Count), *keys-count)
		count += len(page.Kvs)
		from = key(count)
	}
	expect("keys", count, pages*pageKeys)
}

// fill makes this many puts. With more puts than keys, each transaction starts at a random key.
func (b bench) fill(puts int, options ...clientv3.OpOption) {
	const writers = 4
	together(writers, func(writer int) {
		for first := writer * batchKeys; first < puts; first += writers * batchKeys {
			var batch []clientv3.Op
			offset := 0
			if puts > *keys {
				offset = rand.Intn(*keys)
			}
			for number := first; number < first+batchKeys && number < puts; number++ {
				batch = append(batch, clientv3.OpPut(key((offset+number)%*keys), b.value, options...))
			}
			must(b.pool[0].Txn(b).Then(batch...).Commit())
		}
	})
}

// advance returns a new revision.
func (b bench) advance() int64 {
	return must(b.pool[0].Put(b, "advance", "")).Header.Revision
}

// resume returns a request in which each client's watch has to pass many changes of other keys.
func (b bench) resume() func() {
	old := b.advance()
	b.fill(changes)
	// On both sides of the changed keys, so that no single range excludes those.
	quiet := func(client int) string { return fmt.Sprint([]string{"/a/", "/z/"}[client%2], client) }
	together(*clients, func(client int) { must(b.pool[0].Put(b, quiet(client), "")) })
	return func() {
		watching, cancel := context.WithCancel(b)
		defer cancel()
		together(*clients, func(client int) {
			response := <-b.connection(client).Watch(watching, quiet(client), clientv3.WithRev(old))
			check(response.Err())
			expect("events", len(response.Events), 1)
		})
	}
}

// leased enables authentication for its own duration.
func (b bench) leased() {
	admin := b.pool[0]
	lease := clientv3.WithLease(must(admin.Grant(b, 3600)).ID)
	b.fill(*keys, lease)
	for _, name := range []string{"root", "app"} {
		must(admin.UserAdd(b, name, name))
		must(admin.RoleAdd(b, name))
		must(admin.UserGrantRole(b, name, name))
	}
	end, access := clientv3.GetPrefixRangeEnd(*prefix), clientv3.PermissionType(clientv3.PermReadWrite)
	must(admin.RoleGrantPermission(b, "app", *prefix, end, access))
	must(admin.AuthEnable(b))
	logIn := func(name string) *clientv3.Client {
		return must(clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, Username: name, Password: name}))
	}
	app := logIn("app")
	each(func(int) { must(app.Put(b, key(rand.Intn(*keys)), b.value, lease)) })
	must(logIn("root").AuthDisable(b))
}

// attached lists the keys of a lease.
func (b bench) attached() {
	lease := must(b.pool[0].Grant(b, 3600)).ID
	b.fill(*keys, clientv3.WithLease(lease))
	each(func(int) {
		expect("keys", len(must(b.pool[0].TimeToLive(b, lease, clientv3.WithAttachedKeys())).Keys), *keys)
	})
	must(b.pool[0].Revoke(b, lease))
}

// leases first grants the leases that an earlier run has not left.
func (b bench) leases() {
	const writers = 50
	list := func() int { return len(must(b.pool[0].Leases(b)).Leases) }
	missing := *keys - list()
	together(writers, func(writer int) {
		for number := writer; number < missing; number += writers {
			must(b.pool[0].Grant(b, 3600))
		}
	})
	each(func(int) { expect("leases", list(), *keys) })
}

// compact reports the longest of the puts that it makes during a compaction.
func (b bench) compact() {
	must(b.pool[0].Delete(b, *prefix, clientv3.WithPrefix()))
	revision := b.advance()
	var isCompacted atomic.Bool
	go func() {
		must(b.pool[0].Compact(b, revision, clientv3.WithCompactPhysical()))
		isCompacted.Store(true)
	}()

	began, longest := time.Now(), time.Duration(0)
	for ; !isCompacted.Load() || time.Since(began) < compactionTime; time.Sleep(watchPause) {
		sent := time.Now()
		b.advance()
		if took := time.Since(sent); took > longest {
			longest = took
		}
	}
	report(began, []time.Duration{longest})
}

// watch returns when the watch exists.
func (b bench) watch(client int, options ...clientv3.OpOption) clientv3.WatchChan {
	options = append(options, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	events := b.connection(client).Watch(b, *prefix, options...)
	created := <-events
	check(created.Err())
	return events
}

// together gives each client a goroutine, and waits for all.
func together(count int, work func(client int)) {
	var group sync.WaitGroup
	group.Add(count)
	for client := 0; client < count; client++ {
		go func(client int) {
			work(client)
			group.Done()
		}(client)
	}
	group.Wait()
}

// finish waits for what belongs to this many requests.
var finish = func(requests int) {}

// repeat lets each client repeat its request, and prints the times.
func repeat(count int, pause time.Duration, request func(client int) func()) {
	began, times := time.Now(), make([][]time.Duration, count)
	together(count, func(client int) {
		for next := request(client); time.Since(began) < *duration; time.Sleep(pause) {
			sent := time.Now()
			next()
			times[client] = append(times[client], time.Since(sent))
		}
	})
	requests := 0
	for _, own := range times {
		requests += len(own)
	}
	finish(requests)
	report(began, times...)
}

// prepared times only the requests, and not their preparation.
func prepared(prepare func() func()) {
	began, times := time.Now(), make([]time.Duration, rounds)
	for round := range times {
		request := prepare()
		sent := time.Now()
		request()
		times[round] = time.Since(sent)
	}
	report(began, times)
}

func report(began time.Time, times ...[]time.Duration) {
	out := bufio.NewWriter(os.Stdout)
	fmt.Fprintln(out, time.Since(began).Microseconds())
	for _, own := range times {
		for _, one := range own {
			fmt.Fprintln(out, one.Microseconds())
		}
	}
	check(out.Flush())
}

func each(request func(client int)) {
	repeat(*clients, 0, func(client int) func() { return func() { request(client) } })
}

func (b bench) run() {
	switch *kind {
	case "fill":
		b.fill(*keys)
	case "count":
		expect("keys", int(b.read(0, *prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()).Count), *keys)
	case "resume":
		prepared(b.resume)
	case "old":
		prepared(func() func() {
			old := clientv3.WithRev(b.advance())
			b.fill(changes)
			return func() { expect("keys", len(b.read(0, *prefix, clientv3.WithPrefix(), old).Kvs), *keys) }
		})
	case "leased":
		b.leased()
	case "attached":
		b.attached()
	case "leases":
		b.leases()
	case "compact":
		b.compact()
	case "oldcount":
		old := clientv3.WithRev(b.advance())
		b.fill(*keys)
		each(func(int) {
			expect("keys", int(b.read(0, *prefix, clientv3.WithPrefix(), clientv3.WithCountOnly(), old).Count), *keys)
		})
	case "put":
		each(func(client int) { b.put(client, rand.Intn(*keys)) })
	case "get":
		each(func(client int) { expect("keys", len(b.read(client, key(rand.Intn(*keys))).Kvs), 1) })
	case "list":
		prepared(func() func() {
			// A new range in each round, so that no server can reuse a count.
			end := fmt.Sprint(clientv3.GetPrefixRangeEnd(*prefix), b.advance())
			return func() { b.list(0, end) }
		})
	case "range":
		each(func(client int) { expect("keys", len(b.read(client, *prefix, clientv3.WithPrefix()).Kvs), *keys) })
	case "update":
		events := b.watch(0, clientv3.WithPrevKV())
		var seen atomic.Int64
		go func() {
			for response := range events {
				check(response.Err())
				seen.Add(int64(len(response.Events)))
			}
		}()
		// The run lasts until the watch has each update.
		finish = func(updates int) {
			for seen.Load() < int64(updates) {
				check(b.Err())
				time.Sleep(time.Millisecond)
			}
		}
		revisions := b.revisions()
		repeat(*clients, 0, func(client int) func() { return b.updater(client, revisions) })
	case "watch":
		watchers := make([]clientv3.WatchChan, *clients)
		together(*clients, func(client int) { watchers[client] = b.watch(client) })
		repeat(1, watchPause, func(int) func() {
			return func() {
				b.put(0, 0)
				for _, events := range watchers {
					expect("events", len((<-events).Events), 1)
				}
			}
		})
	default:
		log.Fatalf("there is no kind %q", *kind)
	}
}

func main() {
	flag.Parse()
	// Before Go 1.20, each run would otherwise choose the same keys as the one before.
	rand.Seed(time.Now().UnixNano())
	limited, cancel := context.WithTimeout(context.Background(), *duration+patience)
	defer cancel()
	b := bench{limited, make([]*clientv3.Client, *connections), strings.Repeat("v", *valueBytes)}
	together(*connections, func(number int) {
		connection, err := clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}})
		check(err)
		// The client connects at its first call.
		_, err = connection.Get(b, "none")
		check(err)
		b.pool[number] = connection
	})
	b.run()
}
