package uwsgi

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"
)

// snapshot returns the dump that uWSGI 2.0.21 sends for a cache with 4 items, 8-byte keys and 16-byte blocks.
func snapshot(change func(table []byte)) []byte {
	b, _ := AppendPacket(nil, 111, 7, func(yield func(string, string) bool) { _ = yield("items", "4") && yield("blocksize", "16") })
	table := make([]byte, 4*(itemHeaderSize+8))
	put := func(i int, key string, fields ...uint64) {
		p := table[i*(itemHeaderSize+8):]
		for j, f := range fields {
			binary.LittleEndian.PutUint64(p[8*j:], f)
		}
		copy(p[itemHeaderSize:], key)
	}

	put(3, "hello", 0, 5, 178056679, 5, 3, 0)
	put(2, "n", 562, 1, 177611, 8, 2, 1797547334)
	put(1, "gone", 0, 0, 0, 0, 1, 0, 7) // deleted
	if change != nil {
		change(table)
	}

	b = append(b, table...)
	blocks := make([]byte, 4*16)
	copy(blocks[3*16:], "world")
	blocks[2*16] = 4
	return append(b, blocks...)
}

func TestReadSnapshotParsesAndValidatesDump(t *testing.T) {
	whole := snapshot(nil)
	got, err := ReadSnapshot(bytes.NewReader(whole), 8, 1<<20)
	want := []Item{{"n", []byte{4, 0, 0, 0, 0, 0, 0, 0}, true, 1797547334}, {"hello", []byte("world"), false, 0}}
	if err != nil || !slices.EqualFunc(got, want, func(a, b Item) bool {
		return a.Key == b.Key && bytes.Equal(a.Value, b.Value) && a.Number == b.Number && a.Expires == b.Expires
	}) {
		t.Errorf("ReadSnapshot = %v, %v, want %v", got, err, want)
	}

	for n := range whole {
		if got, err := ReadSnapshot(bytes.NewReader(whole[:n]), 8, 1<<20); err == nil || got != nil {
			t.Fatalf("%d of %d bytes were accepted as a snapshot: %v", n, len(whole), got)
		}
	}

	set := func(item, field int, value uint64) []byte {
		return snapshot(func(table []byte) { binary.LittleEndian.PutUint64(table[item*(itemHeaderSize+8)+8*field:], value) })
	}

	for name, tt := range map[string]struct {
		bytes    []byte
		keySize  int
		maxBytes int
		want     string
	}{
		"key longer than keysize": {set(3, 1, 9), 8, 1 << 20, "invalid item"},
		"a value without a key":   {set(3, 1, 0), 8, 1 << 20, "invalid item"},
		"value size overflow":     {set(3, 3, 1<<63), 8, 1 << 20, "invalid item"},
		"a value past the end":    {set(3, 4, 4), 8, 1 << 20, "truncated"},
		"a long value":            {set(3, 3, 1<<30), 8, 1 << 20, "too large"},
		"overlapping values":      {set(3, 4, 2), 8, 1 << 20, "overlaps"},
		"another keysize":         {whole, 16, 1 << 20, "keysize"},
		"over the size limit":     {whole, 8, 300, "limit of 300 bytes"},
		"HTTP response":           {[]byte("HTTP/1.1 404 Not Found\r\n\r\n"), 8, 1 << 20, "uwsgi: "},
		"trailing bytes":          {append(slices.Clone(whole), 1), 8, 1 << 20, "4 whole blocks"},
	} {
		if got, err := ReadSnapshot(bytes.NewReader(tt.bytes), tt.keySize, tt.maxBytes); err == nil || got != nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, %v, want an error with %q", name, got, err, tt.want)
		}
	}
}

func FuzzSnapshot(f *testing.F) {
	f.Add(snapshot(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		items, err := ReadSnapshot(bytes.NewReader(b), 8, 1<<16)
		for _, i := range items {
			if err != nil || i.Key == "" || len(i.Key) > 8 || len(i.Value) == 0 || len(i.Value) > len(b) {
				t.Fatalf("item %v, %v", i, err)
			}
		}
	})
}
