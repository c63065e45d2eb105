package cache

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Digest captures the current state, as Snapshot does, and returns a function that writes a canonical summary of it.
// A snapshot is not canonical, because the position of an item depends on when its replica last restarted.
func (t *StateMachine) Digest() func(context.Context, io.Writer) error {
	at, all := t.at, t.freeze()
	return func(ctx context.Context, w io.Writer) error {
		b := op.AppendUvarint(op.AppendUvarint(nil, uint64(at)), uint64(len(all)))
		for _, f := range all {
			sum, err := f.sumItems(ctx)
			if err != nil {
				return err
			}
			b = op.AppendUvarint(appendSpec(b, f.spec), uint64(f.live))
			for _, word := range sum {
				b = binary.BigEndian.AppendUint64(b, word)
			}
		}
		_, err := w.Write(b)
		return err
	}
}

// sumItems adds up the hashes of all unexpired items. A sum does not depend on their order, and needs no memory to sort
// them.
func (f cacheSnapshot) sumItems(ctx context.Context) (sum [sha256.Size / 8]uint64, err error) {
	var b []byte
	for _, p := range f.pages {
		if err := ctx.Err(); err != nil {
			return sum, err
		}
		for i := range p.items {
			if it := &p.items[i]; f.includes(it) {
				b = appendItem(b[:0], it)
				h := sha256.Sum256(b)
				for j := range sum {
					sum[j] += binary.BigEndian.Uint64(h[8*j:])
				}
			}
		}
	}
	return sum, nil
}
