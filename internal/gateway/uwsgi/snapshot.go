package uwsgi

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
)

// Item is one of a cache of uWSGI's.
type Item struct {
	Key     string
	Value   []byte
	Number  bool  // Value is a number of cache math: 8 bytes, the lowest first
	Expires int64 // in Unix seconds; 0: never
}

// Modifiers of a request for all of a cache, and of the answer.
const (
	cacheServer   = 111
	cacheDump     = 6
	cacheSnapshot = 7
)

// AppendSnapshotRequest appends a request for the cache of that name; "" is the first one there.
func AppendSnapshotRequest(dst []byte, cache string) []byte {
	dst = append(dst, cacheServer, 0, 0, cacheDump)
	binary.LittleEndian.PutUint16(dst[len(dst)-3:], uint16(len(cache)))
	return append(dst, cache...)
}

// itemHead is what stands before the key of each item: struct uwsgi_cache_item of uWSGI 2.0 on 64 bits. Its fields have 8
// bytes each.
const itemHead = 88

const flagMath = 0x10

// placed is an item whose value is yet to come.
type placed struct {
	Item
	at, size uint64 // in the bytes of values
}

// ReadSnapshot reads a cache to the end of r: the memory of uWSGI as it is, first all places of items, used or not, and then
// blocks with their values. keySize is that of the cache there, since the answer does not tell. most bounds the bytes that
// are kept at once. A snapshot that is cut, or that is not what it says, gives an error and no items.
func ReadSnapshot(r io.Reader, keySize, most int) ([]Item, error) {
	var items, blockSize uint64
	h, err := ReadPacket(r, func(name, value string) {
		n, _ := strconv.ParseUint(value, 10, 32) // 0 is refused below
		switch name {
		case "items":
			items = n
		case "blocksize":
			blockSize = n
		}
	})
	switch {
	case err != nil:
		return nil, err
	case h.Modifier1 != cacheServer || h.Modifier2 != cacheSnapshot || items == 0 || blockSize == 0:
		return nil, errors.New("uwsgi: the answer is no snapshot of a cache")
	}
	place := uint64(itemHead + keySize)
	if items*place > uint64(most) {
		return nil, fmt.Errorf("uwsgi: %d items with keys of %d bytes are more than %d bytes", items, keySize, most)
	}
	var table bytes.Buffer // grows with what comes, not with what was announced
	if _, err := io.CopyN(&table, r, int64(items*place)); err != nil {
		return nil, fmt.Errorf("uwsgi: the snapshot is cut off: %w", err)
	}
	found, err := takePlaces(table.Bytes(), int(place))
	if err != nil {
		return nil, err
	}
	return readValues(r, found, items, blockSize, uint64(most-table.Len()))
}

func takePlaces(table []byte, place int) (found []placed, err error) {
	seen := map[string]bool{}
	for p := range slices.Chunk(table, place) {
		field := func(i int) uint64 { return binary.LittleEndian.Uint64(p[8*i:]) }
		flags, keyLen, hash, size, block, expires := field(0), field(1), field(2), field(3), field(4), field(5)
		if keyLen == 0 && size == 0 && hash == 0 && expires == 0 {
			continue // free
		}
		if keyLen == 0 || keyLen > uint64(place-itemHead) || size == 0 || size > 1<<32 || block > 1<<30 || expires > 1<<40 {
			return nil, errors.New("uwsgi: the snapshot has an item that cannot be: is keysize what it is there?")
		}
		key := string(p[itemHead : itemHead+keyLen])
		if seen[key] {
			return nil, fmt.Errorf("uwsgi: the snapshot has %q twice", key)
		}
		seen[key] = true
		found = append(found, placed{Item{Key: key, Number: flags&flagMath != 0 && size == 8, Expires: int64(expires)}, block, size})
	}
	return found, nil
}

// readValues reads the blocks, and keeps what belongs to an item.
func readValues(r io.Reader, found []placed, items, blockSize, most uint64) ([]Item, error) {
	slices.SortFunc(found, func(a, b placed) int { return cmp.Compare(a.at, b.at) })
	var out []Item
	var read, kept uint64
	for _, f := range found {
		at := f.at * blockSize
		if kept += f.size; at < read || kept > most {
			return nil, fmt.Errorf("uwsgi: the value of %q lies in another one, or all are too long", f.Key)
		}
		var value bytes.Buffer
		_, err := io.CopyN(io.Discard, r, int64(at-read))
		if err == nil {
			_, err = io.CopyN(&value, r, int64(f.size))
		}
		if err != nil {
			return nil, fmt.Errorf("uwsgi: the snapshot is cut off before the end of %q: %w", f.Key, err)
		}
		read = at + f.size
		f.Value = value.Bytes()
		out = append(out, f.Item)
	}
	rest, err := io.Copy(io.Discard, r)
	if err != nil {
		return nil, fmt.Errorf("uwsgi: read the end of the snapshot: %w", err)
	}
	if read += uint64(rest); read%blockSize != 0 || read/blockSize < items {
		return nil, fmt.Errorf("uwsgi: the snapshot has %d bytes of values, which are no %d blocks of %d or more: it is cut off, or keysize is another one there", read, items, blockSize)
	}
	return out, nil
}
