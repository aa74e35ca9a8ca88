// The keys of a random mix, with their history. Each key has one caller at a time, who thus can predict every answer.
// A write with an unknown outcome ends that: later answers for its keys may count as wrong.

package main

import (
	"context"
	"fmt"
	"math"
	"strconv"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

const (
	callersMax      = 200
	folderKeys      = callersMax * windowKeys
	keysPerLease    = 100
	leaseTTLSeconds = 24 * 3600
)

type keyValue = mvccpb.KeyValue

var absent = &keyValue{}

type folder struct {
	prefix   string
	versions [folderKeys][]*keyValue // Oldest first. A deletion has version 0.
	leases   [folderKeys / keysPerLease]int64
	filled   int64 // The revision from which on all keys have a history.
}

// A share is the part of a folder that one caller has during a turn.
type share struct {
	*folder
	first, count int
	written      int64 // The revision of the last write to it.
}

func newFolder(ctx context.Context, client *clientv3.Client, prefix string) *folder {
	f := &folder{prefix: prefix}
	for i := range f.leases {
		f.leases[i] = int64(must(client.Grant(ctx, leaseTTLSeconds)).ID)
	}
	all := f.share(0, 1)
	const txns = folderKeys / putsPerFill
	for first := 0; first < txns; first++ {
		request := &pb.TxnRequest{}
		for number := first; number < folderKeys; number += txns { // Neighbours get different revisions.
			put := &pb.PutRequest{Key: f.key(number), Value: []byte(value)}
			request.Success = append(request.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		must(request, commit(ctx, client, all, request))
	}
	f.filled = all.written
	return f
}

func (f *folder) share(place, callers int) *share {
	count := folderKeys / callers
	s := &share{f, place * count, count, f.filled}
	for _, versions := range f.versions[s.first : s.first+count] {
		if last := len(versions) - 1; last >= 0 && versions[last].ModRevision > s.written {
			s.written = versions[last].ModRevision
		}
	}
	return s
}

func (f *folder) key(number int) []byte { return []byte(fmt.Sprintf("%s%08d", f.prefix, number)) }
func (f *folder) number(key []byte) int { return must(strconv.Atoi(string(key[len(f.prefix):]))) }

func (f *folder) current(number int) *keyValue { return f.at(number, math.MaxInt64) }

func (f *folder) at(number int, revision int64) *keyValue {
	versions := f.versions[number]
	last := len(versions) - 1
	for last >= 0 && versions[last].ModRevision > revision {
		last--
	}
	if last < 0 || versions[last].Version == 0 {
		return absent
	}
	return versions[last]
}

func (f *folder) list(key, end []byte, revision int64) (found []*keyValue) {
	first := f.number(key)
	stop := first + 1
	if end != nil {
		stop = f.number(end)
	}
	for number := first; number < stop; number++ {
		if kv := f.at(number, revision); kv != absent {
			found = append(found, kv)
		}
	}
	return found
}

func (s *share) record(kv *keyValue) {
	number := s.number(kv.Key)
	s.versions[number] = append(s.versions[number], kv)
	s.written = kv.ModRevision
}
