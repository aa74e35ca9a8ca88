// The right answers to random requests. The functions named check and apply return whether an answer is right.

package main

import (
	"bytes"
	"context"
	"sort"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// commit sends a transaction, checks its answer, and records its writes.
func commit(ctx context.Context, client *clientv3.Client, keys *share, request *pb.TxnRequest) error {
	got, err := clientv3.RetryKVClient(client).Txn(ctx, request)
	if err != nil {
		return err
	}
	before, now := keys.written, got.Header.Revision
	if isSerializable(request.Success) && isSerializable(request.Failure) {
		before = now
	}
	return expect(now >= before && keys.applyTxn(request, got, before, now), "%v: %v", request, got)
}

func isSerializable(branch []*pb.RequestOp) bool {
	for _, operation := range branch {
		if !operation.GetRequestRange().GetSerializable() {
			return false
		}
	}
	return true
}

// applyTxn evaluates all comparisons, also nested ones, at the revision before the transaction.
func (s *share) applyTxn(r *pb.TxnRequest, got *pb.TxnResponse, before, now int64) bool {
	succeeds, branch := true, r.Success
	for _, compare := range r.Compare {
		if !holds(compare, s.list(compare.Key, compare.RangeEnd, before)) {
			succeeds, branch = false, r.Failure
		}
	}
	isRight := got != nil && got.Succeeded == succeeds && len(got.Responses) == len(branch)
	for i := 0; isRight && i < len(branch); i++ {
		answer := got.Responses[i]
		switch request := branch[i].Request.(type) {
		case *pb.RequestOp_RequestRange:
			isRight = s.checkRange(request.RequestRange, answer.GetResponseRange(), now)
		case *pb.RequestOp_RequestPut:
			isRight = s.applyPut(request.RequestPut, answer.GetResponsePut(), now)
		case *pb.RequestOp_RequestDeleteRange:
			isRight = s.applyDelete(request.RequestDeleteRange, answer.GetResponseDeleteRange(), now)
		case *pb.RequestOp_RequestTxn:
			isRight = s.applyTxn(request.RequestTxn, answer.GetResponseTxn(), before, now)
		}
	}
	return isRight
}

func holds(c *pb.Compare, kvs []*keyValue) bool {
	if len(kvs) == 0 {
		return c.Target != pb.Compare_VALUE && holds(c, []*keyValue{absent})
	}
	for _, kv := range kvs {
		difference := [...]int64{
			pb.Compare_VERSION: kv.Version - c.GetVersion(),
			pb.Compare_CREATE:  kv.CreateRevision - c.GetCreateRevision(),
			pb.Compare_MOD:     kv.ModRevision - c.GetModRevision(),
			pb.Compare_VALUE:   int64(bytes.Compare(kv.Value, c.GetValue())),
			pb.Compare_LEASE:   kv.Lease - c.GetLease(),
		}[c.Target]
		results := [...]bool{
			pb.Compare_EQUAL:     difference == 0,
			pb.Compare_GREATER:   difference > 0,
			pb.Compare_LESS:      difference < 0,
			pb.Compare_NOT_EQUAL: difference != 0,
		}
		if !results[c.Result] {
			return false
		}
	}
	return true
}

func (s *share) applyPut(r *pb.PutRequest, got *pb.PutResponse, now int64) bool {
	old := s.current(s.number(r.Key))
	kv := *old
	kv.Key = r.Key
	kv.ModRevision = now
	kv.Version++
	if old == absent {
		kv.CreateRevision = now
	}
	if !r.IgnoreValue {
		kv.Value = r.Value
	}
	if !r.IgnoreLease {
		kv.Lease = r.Lease
	}
	s.record(&kv)
	if got == nil || now <= old.ModRevision {
		return false
	}
	if r.PrevKv && old != absent {
		return got.PrevKv != nil && isSame(got.PrevKv, old, false)
	}
	return got.PrevKv == nil
}

func (s *share) applyDelete(r *pb.DeleteRangeRequest, got *pb.DeleteRangeResponse, now int64) bool {
	old := s.list(r.Key, r.RangeEnd, now)
	for _, kv := range old {
		s.record(&keyValue{Key: kv.Key, ModRevision: now})
	}
	isRight := got != nil && got.Deleted == int64(len(old))
	if !r.PrevKv {
		old = nil
	}
	isRight = isRight && len(got.PrevKvs) == len(old)
	for i, kv := range old {
		isRight = isRight && isSame(got.PrevKvs[i], kv, false)
	}
	return isRight
}

func (s *share) checkRange(r *pb.RangeRequest, got *pb.RangeResponse, revision int64) bool {
	if r.Revision > 0 {
		revision = r.Revision
	}
	all := s.list(r.Key, r.RangeEnd, revision)
	wanted := selected(r, all)
	length := len(wanted)
	if r.Limit > 0 && int(r.Limit) < length {
		length = int(r.Limit)
	}
	if got == nil || got.Count != int64(len(all)) || len(got.Kvs) != length || got.More != (length < len(wanted)) {
		return false
	}
	for i, kv := range got.Kvs {
		tie := i // Keys that sort alike may come in any order.
		for tie < len(wanted) && !isSame(kv, wanted[tie], r.KeysOnly) {
			tie++
		}
		if tie == len(wanted) || sortsBefore(r, wanted[i], wanted[tie]) {
			return false
		}
		wanted[i], wanted[tie] = wanted[tie], wanted[i]
	}
	return true
}

// selected filters and sorts the keys of a range.
func selected(r *pb.RangeRequest, all []*keyValue) (found []*keyValue) {
	if r.CountOnly {
		return nil
	}
	hasFilter := r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0
	if r.SortOrder == pb.RangeRequest_NONE && !hasFilter && r.Limit > 0 && int(r.Limit) < len(all) {
		all = all[:r.Limit+1] // etcd sorts only these, if a sort target comes without an order.
	}
	for _, kv := range all {
		if isWithin(kv.ModRevision, r.MinModRevision, r.MaxModRevision) &&
			isWithin(kv.CreateRevision, r.MinCreateRevision, r.MaxCreateRevision) {
			found = append(found, kv)
		}
	}
	sort.Slice(found, func(i, j int) bool { return sortsBefore(r, found[i], found[j]) })
	return found
}

func isWithin(revision, least, most int64) bool {
	return revision >= least && (most == 0 || revision <= most)
}

func sortsBefore(r *pb.RangeRequest, a, b *keyValue) bool {
	if r.SortOrder == pb.RangeRequest_DESCEND {
		a, b = b, a
	}
	switch r.SortTarget {
	case pb.RangeRequest_VERSION:
		return a.Version < b.Version
	case pb.RangeRequest_CREATE:
		return a.CreateRevision < b.CreateRevision
	case pb.RangeRequest_MOD:
		return a.ModRevision < b.ModRevision
	case pb.RangeRequest_VALUE:
		return bytes.Compare(a.Value, b.Value) < 0
	}
	return bytes.Compare(a.Key, b.Key) < 0
}

func isSame(got, wanted *keyValue, keysOnly bool) bool {
	isSameVersion := bytes.Equal(got.Key, wanted.Key) && got.Version == wanted.Version &&
		got.CreateRevision == wanted.CreateRevision && got.ModRevision == wanted.ModRevision
	if keysOnly { // Some versions of etcd also leave out the lease.
		return isSameVersion && len(got.Value) == 0
	}
	return isSameVersion && bytes.Equal(got.Value, wanted.Value) && got.Lease == wanted.Lease
}
