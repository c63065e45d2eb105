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

// Item is one entry of a uWSGI cache.
type Item struct {
	Key     string
	Value   []byte
	Number  bool  // Value is a counter for cache math: 8 bytes, little-endian
	Expires int64 // Unix seconds; 0 means never
}

// Modifiers of the cache dump request and its response.
const (
	cacheServer   = 111
	cacheDump     = 6
	cacheSnapshot = 7
)

// AppendSnapshotRequest appends a request for a dump of the named cache. An empty name selects the default cache.
func AppendSnapshotRequest(dst []byte, cache string) []byte {
	dst = append(dst, cacheServer, 0, 0, cacheDump)
	binary.LittleEndian.PutUint16(dst[len(dst)-3:], uint16(len(cache)))
	return append(dst, cache...)
}

// itemHeaderSize is the size of struct uwsgi_cache_item in 64-bit uWSGI 2.0, which precedes each key. Each of its
// fields takes 8 bytes.
const itemHeaderSize = 88

const flagMath = 0x10

// itemSlot is an item from the dump's item table, with the location of its value, which has not been read yet.
type itemSlot struct {
	Item
	firstBlock, size uint64 // first block and length in bytes of the value
}

// ReadSnapshot reads a cache dump until EOF. The dump is a raw copy of uWSGI's memory: a table of all item slots, used
// or not, followed by the value blocks. keySize must be the keysize of the remote cache, which the dump does not
// include. maxBytes limits the memory used. A truncated or inconsistent dump results in an error and no items.
func ReadSnapshot(r io.Reader, keySize, maxBytes int) ([]Item, error) {
	var items, blockSize uint64
	h, err := ReadPacket(r, func(name, value string) {
		n, _ := strconv.ParseUint(value, 10, 32) // on error n is 0, which is rejected below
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
		return nil, errors.New("uwsgi: response is not a cache dump")
	}

	slotSize := uint64(itemHeaderSize + keySize)
	if items*slotSize > uint64(maxBytes) {
		return nil, fmt.Errorf("uwsgi: cache dump of %d items with %d-byte keys exceeds the limit of %d bytes", items, keySize, maxBytes)
	}

	var table bytes.Buffer // grows with the data received, not with the announced size
	if _, err := io.CopyN(&table, r, int64(items*slotSize)); err != nil {
		return nil, fmt.Errorf("uwsgi: cache dump is truncated: %w", err)
	}

	found, err := parseItemTable(table.Bytes(), int(slotSize))
	if err != nil {
		return nil, err
	}
	return readValues(r, found, items, blockSize, uint64(maxBytes-table.Len()))
}

func parseItemTable(table []byte, slotSize int) (found []itemSlot, err error) {
	seen := map[string]bool{}
	for p := range slices.Chunk(table, slotSize) {
		field := func(i int) uint64 { return binary.LittleEndian.Uint64(p[8*i:]) }
		flags := field(0)
		keyLen := field(1)
		hash := field(2)
		size := field(3)
		block := field(4)

		expires := field(5)
		if keyLen == 0 && size == 0 && hash == 0 && expires == 0 {
			continue // unused slot
		}

		if keyLen == 0 || keyLen > uint64(slotSize-itemHeaderSize) || size == 0 || size > 1<<32 || block > 1<<30 || expires > 1<<40 {
			return nil, errors.New("uwsgi: cache dump has an invalid item; check that keysize matches the remote cache")
		}

		key := string(p[itemHeaderSize : itemHeaderSize+keyLen])
		if seen[key] {
			return nil, fmt.Errorf("uwsgi: cache dump has duplicate key %q", key)
		}
		seen[key] = true
		found = append(found, itemSlot{Item{Key: key, Number: flags&flagMath != 0 && size == 8, Expires: int64(expires)}, block, size})
	}
	return found, nil
}

// readValues reads the value blocks and returns the items with their values filled in.
func readValues(r io.Reader, found []itemSlot, items, blockSize, maxBytes uint64) ([]Item, error) {
	slices.SortFunc(found, func(a, b itemSlot) int { return cmp.Compare(a.firstBlock, b.firstBlock) })
	var out []Item
	var read, kept uint64
	for _, f := range found {
		at := f.firstBlock * blockSize
		if kept += f.size; at < read || kept > maxBytes {
			return nil, fmt.Errorf("uwsgi: value of %q overlaps another value, or the cache dump is too large", f.Key)
		}

		var value bytes.Buffer
		_, err := io.CopyN(io.Discard, r, int64(at-read))
		if err == nil {
			_, err = io.CopyN(&value, r, int64(f.size))
		}
		if err != nil {
			return nil, fmt.Errorf("uwsgi: cache dump is truncated in the value of %q: %w", f.Key, err)
		}

		read = at + f.size
		f.Value = value.Bytes()
		out = append(out, f.Item)
	}

	rest, err := io.Copy(io.Discard, r)
	if err != nil {
		return nil, fmt.Errorf("uwsgi: read end of cache dump: %w", err)
	}

	if read += uint64(rest); read%blockSize != 0 || read/blockSize < items {
		return nil, fmt.Errorf("uwsgi: cache dump has %d bytes of values, expected at least %d whole blocks of %d bytes: "+
			"it is truncated, or keysize does not match the remote cache", read, items, blockSize)
	}
	return out, nil
}
