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
func (m *StateMachine) Digest() func(context.Context, io.Writer) error {
	at := m.at
	all := m.freeze()
	return func(ctx context.Context, w io.Writer) error {
		b := op.AppendUvarint(nil, uint64(at))
		b = op.AppendUvarint(b, uint64(len(all)))
		for _, snapshot := range all {
			sum, err := snapshot.sumItems(ctx)
			if err != nil {
				return err
			}
			b = snapshot.appendHeader(b)
			for _, word := range sum {
				b = binary.BigEndian.AppendUint64(b, word)
			}
		}

		_, err := w.Write(b)
		return err
	}
}

// sumItems adds up the hashes of all unexpired items. A sum does not depend on their order, and needs no memory to sort
// them. With PurgeLRU the order is part of the state, so each hash includes the item's rank.
func (s cacheSnapshot) sumItems(ctx context.Context) (sum [sha256.Size / 8]uint64, err error) {
	var b []byte
	var rank uint64
	for it := range s.items {
		if rank%itemsPerPage == 0 && ctx.Err() != nil {
			return sum, ctx.Err()
		}
		if b = appendItem(b[:0], it); s.spec.PurgeLRU {
			b = op.AppendUvarint(b, rank)
		}
		rank++
		h := sha256.Sum256(b)
		for j := range sum {
			sum[j] += binary.BigEndian.Uint64(h[8*j:])
		}
	}
	return sum, nil
}
