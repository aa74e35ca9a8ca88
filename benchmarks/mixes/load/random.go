// Small ranges and transactions with random options. Every field of these requests is drawn.

package main

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

const (
	windowKeys      = 32 // One request stays within so many keys, so that its reads often see its writes.
	listedKeysMax   = 20
	txnRangeKeysMax = 5
	deletedKeysMax  = 3
	comparesMax     = 3
	branchLengthMax = 4
	revisionAgeMax  = 1000
)

// A draw builds one valid request.
type draw struct {
	*caller
	keys      *share
	window    int // The number of its first key.
	unwritten int // The next key to write: a transaction must not write one twice.
}

func newDraw(c *caller, keys *share) *draw {
	window := keys.first + c.Intn(keys.count-windowKeys+1)
	return &draw{c, keys, window, window}
}

func randomRange(ctx context.Context, c *caller) error {
	request := newDraw(c, c.listed).rangeRequest(2 + c.Intn(listedKeysMax-1))
	got, err := clientv3.RetryKVClient(c.client).Range(ctx, request)
	if err != nil {
		return err
	}
	isFresh := request.Serializable || got.Header.Revision >= c.listed.written
	return expect(isFresh && c.listed.checkRange(request, got, got.Header.Revision), "%v: %v", request, got)
}

func putListed(ctx context.Context, c *caller) error {
	request := newDraw(c, c.listed).putRequest()
	got, err := clientv3.RetryKVClient(c.client).Put(ctx, request)
	if err != nil {
		return err
	}
	return expect(c.listed.applyPut(request, got, got.Header.Revision), "%v: %v", request, got)
}

func randomTxn(ctx context.Context, c *caller) error {
	return commit(ctx, c.client, c.changed, newDraw(c, c.changed).txnRequest(true))
}

// span returns the key and the range end for so many keys. One key has no range end.
func (d *draw) span(first, count int) (key, end []byte) {
	if count > 1 {
		end = d.keys.key(first + count)
	}
	return d.keys.key(first), end
}

func (d *draw) mostlyOne(most int) int {
	if d.oneIn(3) {
		return 2 + d.Intn(most-1)
	}
	return 1
}

func (d *draw) newValue() []byte { return []byte(fmt.Sprintf("%08x%s", d.Uint32(), value[8:])) }

func (d *draw) rangeRequest(count int) *pb.RangeRequest {
	first := d.window + d.Intn(windowKeys-count+1)
	r := &pb.RangeRequest{Serializable: d.oneIn(5), KeysOnly: d.oneIn(4), CountOnly: d.oneIn(8)}
	r.Key, r.RangeEnd = d.span(first, count)
	if d.oneIn(3) {
		r.Limit = int64(1 + d.Intn(count))
	}
	if d.oneIn(3) {
		r.SortOrder = pb.RangeRequest_SortOrder(d.Intn(len(pb.RangeRequest_SortOrder_name)))
		r.SortTarget = pb.RangeRequest_SortTarget(d.Intn(len(pb.RangeRequest_SortTarget_name)))
	}
	if d.oneIn(5) {
		r.Revision = d.keys.written - d.Int63n(revisionAgeMax)
		if r.Serializable || r.Revision < d.keys.filled { // A member may lack later revisions.
			r.Revision = d.keys.filled
		}
	}
	sample := d.keys.current(first + d.Intn(count))
	seldom := func(revision int64) int64 {
		if d.oneIn(12) {
			return revision
		}
		return 0
	}
	r.MinModRevision, r.MaxModRevision = seldom(sample.ModRevision), seldom(sample.ModRevision)
	r.MinCreateRevision, r.MaxCreateRevision = seldom(sample.CreateRevision), seldom(sample.CreateRevision)
	return r
}

func (d *draw) putRequest() *pb.PutRequest {
	number := d.unwritten
	d.unwritten++
	r := &pb.PutRequest{Key: d.keys.key(number), PrevKv: d.oneIn(3)}
	if d.keys.current(number).Version > 0 {
		r.IgnoreValue, r.IgnoreLease = d.oneIn(8), d.oneIn(8)
	}
	if !r.IgnoreValue {
		r.Value = d.newValue()
	}
	if !r.IgnoreLease && d.oneIn(5) {
		r.Lease = d.keys.leases[number/keysPerLease]
	}
	return r
}

func (d *draw) deleteRequest() *pb.DeleteRangeRequest {
	count := d.mostlyOne(deletedKeysMax)
	r := &pb.DeleteRangeRequest{PrevKv: d.oneIn(3)}
	r.Key, r.RangeEnd = d.span(d.unwritten, count)
	d.unwritten += count
	return r
}

// compare returns a comparison that mostly holds, so that both branches run about equally often.
func (d *draw) compare() *pb.Compare {
	count := d.mostlyOne(txnRangeKeysMax)
	first := d.window + d.Intn(windowKeys-count+1)
	r := &pb.Compare{Target: pb.Compare_CompareTarget(d.Intn(len(pb.Compare_CompareTarget_name)))}
	r.Key, r.RangeEnd = d.span(first, count)
	sample := d.keys.current(first)
	if d.oneIn(2) {
		r.Result = pb.Compare_CompareResult(d.Intn(len(pb.Compare_CompareResult_name)))
		sample = d.keys.current(d.keys.first + d.Intn(d.keys.count))
	}
	switch r.Target {
	case pb.Compare_VERSION:
		r.TargetUnion = &pb.Compare_Version{Version: sample.Version}
	case pb.Compare_CREATE:
		r.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: sample.CreateRevision}
	case pb.Compare_MOD:
		r.TargetUnion = &pb.Compare_ModRevision{ModRevision: sample.ModRevision}
	case pb.Compare_VALUE:
		r.TargetUnion = &pb.Compare_Value{Value: sample.Value}
	case pb.Compare_LEASE:
		r.TargetUnion = &pb.Compare_Lease{Lease: sample.Lease}
	}
	return r
}

func (d *draw) txnRequest(mayNest bool) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for left := d.Intn(comparesMax + 1); left > 0; left-- {
		r.Compare = append(r.Compare, d.compare())
	}
	for left := 1 + d.Intn(branchLengthMax); left > 0; left-- {
		r.Success = append(r.Success, d.operation(mayNest))
	}
	for left := d.Intn(branchLengthMax); left > 0 && len(r.Compare) > 0; left-- {
		r.Failure = append(r.Failure, d.operation(mayNest))
	}
	return r
}

func (d *draw) operation(mayNest bool) *pb.RequestOp {
	mayWrite := d.unwritten+deletedKeysMax <= d.window+windowKeys
	switch percent := d.Intn(100); {
	case percent < 45 && mayWrite:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: d.putRequest()}}
	case percent < 60 && mayWrite:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: d.deleteRequest()}}
	case percent >= 96 && mayNest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: d.txnRequest(false)}}
	}
	request := d.rangeRequest(d.mostlyOne(txnRangeKeysMax))
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}}
}
