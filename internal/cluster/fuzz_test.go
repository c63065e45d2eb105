package cluster

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"math"
	"runtime/metrics"
	"strings"
	"testing"
)

// allocatedBytes estimates how many bytes f allocates. It takes the minimum of several runs, because the metric
// includes other goroutines and is updated late.
func allocatedBytes(f func()) uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	least := uint64(math.MaxUint64)
	for range 5 {
		metrics.Read(sample)
		before := sample[0].Value.Uint64()
		f()
		metrics.Read(sample)
		least = min(least, sample[0].Value.Uint64()-before)
	}
	return least
}

// A frame that declares a large payload but sends little must use no more memory than a small frame.
func FuzzFrameMemory(f *testing.F) {
	f.Add(uint32(MaxFramePayload), []byte("x"))
	f.Add(uint32(MaxFramePayload+1), []byte{})
	f.Add(uint32(3), []byte("abcdef"))

	f.Fuzz(func(t *testing.T, length uint32, payload []byte) {
		b := (&frame{typ: frameOneWay, kind: 1}).append(nil)
		binary.BigEndian.PutUint32(b[2:], length)
		b = append(b, payload...)
		got := allocatedBytes(func() {
			for r := bufio.NewReader(bytes.NewReader(b)); ; {
				if _, err := readFrame(r); err != nil {
					return
				}
			}
		})

		if limit := uint64(8*len(b) + 4*initialPayloadAlloc); got > limit {
			t.Errorf("a frame of %d bytes, %d of them sent, took %d bytes of memory, want %d at most", length, len(payload), got, limit)
		}
	})
}

func FuzzReadClusterID(f *testing.F) {
	f.Add([]byte("\x04blue"))
	f.Add([]byte{0xff, 'x'})
	f.Fuzz(func(t *testing.T, b []byte) {
		id, err := readClusterID(bytes.NewReader(b))
		if err == nil && (len(id) > maxClusterIDLen || !bytes.HasPrefix(b, append([]byte{byte(len(id))}, id...))) {
			t.Errorf("readClusterID(%x) = %q", b, id)
		}
	})
}

// A member with an arbitrary name and metadata is either ignored or can be encoded again unchanged.
func FuzzMemberView(f *testing.F) {
	meta, _ := appendMeta(nil, "n1", Meta{Expect: 3, ClusterID: "blue", HTTP: "1.2.3.4:80"})
	self := Member{ID: "00000000-0000-4000-8000-00000000000a", Incarnation: 1, Alive: true}
	f.Add(memberlistName("00000000-0000-4000-8000-000000000001", 7<<32|9), meta)
	f.Add("00000000-0000-4000-8000-000000000001/1-00000000", []byte{metaVersion, 0, 0, 0, 0, 0, 0, 0})
	f.Add("00000000-0000-4000-8000-000000000001/-1-0000000a", meta)

	f.Fuzz(func(t *testing.T, name string, meta []byte) {
		v := newMemberView(func() Member { return self })
		v.markAlive(name, "10.0.0.1:7400", meta)
		for _, m := range v.snapshot() {
			if m.ID == self.ID {
				continue
			}
			if memberlistName(m.ID, m.Incarnation) != name || !isUUID(m.ID) {
				t.Errorf("%q was parsed as incarnation %d of %q", name, m.Incarnation, m.ID)
			}
			if _, err := appendMeta(nil, m.Name, m.Meta); err != nil {
				t.Errorf("%x was parsed as %q %+v, which cannot be encoded: %v", meta, m.Name, m.Meta, err)
			}
		}

		v.markDead(name)
		v.update()
	})
}

// Any identity file that parses is usable: its cluster ID fits in a hello, and it survives a round trip.
func FuzzIdentity(f *testing.F) {
	f.Add("id = 00000000-0000-4000-8000-000000000001\nstarts = 4\ncluster = blue\n")
	f.Add("id = 00000000-0000-4000-8000-000000000001\nstarts = 4294967295\n")
	f.Add("starts = 1\nstarts = 0\r\nid = \n")
	f.Add("id = 00000000-0000-4000-8000-000000000001\nstarts = 1\ncluster = " + strings.Repeat("x", 300))

	f.Fuzz(func(t *testing.T, text string) {
		i := &Identity{}
		if i.parse([]byte(withChecksum(text))) != nil {
			return
		}
		h := helloMessage{kind: kindFrames, incarnation: i.Incarnation(), cluster: i.ClusterID}
		if got, err := readHello(bytes.NewReader(h.append(nil))); err != nil || got != h {
			t.Errorf("%q gives the hello %+v, %v; want %+v", text, got, err, h)
		}

		again := &Identity{}
		if err := again.parse([]byte(i.text())); err != nil || again.ID != i.ID || again.StartCount != i.StartCount || again.ClusterID != i.ClusterID {
			t.Errorf("%q is written as %q, which parses as id %q, starts %d, cluster %q, %v", text, i.text(), again.ID, again.StartCount, again.ClusterID, err)
		}
	})
}
