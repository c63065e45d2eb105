package filecheck

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/damage"
)

// The layout of a raft-wal segment: a header, then batches. A batch is a sequence of frames that ends with a commit
// frame, which holds the CRC of all bytes since the previous one. Numbers are little-endian.
const (
	segmentMagic      = 0x58eb6b0d
	segmentHeaderSize = 32 // magic, base index, segment ID and codec (8 bytes each)
	frameHeaderSize   = 8  // type (4 bytes), then length or CRC (4); frames are aligned to this size
	sectorSize        = 512
)

var (
	little     = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// WAL verifies the raft-wal directory dir, which may be empty. Damage is returned as a *damage.Error. Damage that looks
// like an interrupted last write is not reported.
func WAL(dir string) error {
	files, err := segment.NewFiler(dir, walfs.New()).List()
	if err != nil {
		return &damage.Error{Path: dir, Cause: err}
	}
	var state types.PersistentState
	metaPath := filepath.Join(dir, metadb.FileName)
	err = Bolt(metaPath, []string{metadb.StableBucket, metadb.MetaBucket}, func(_ string, key, value []byte) error {
		if string(key) != metadb.MetaKey {
			return fmt.Errorf("unknown key %q", key)
		}
		d := json.NewDecoder(bytes.NewReader(value))
		d.DisallowUnknownFields()
		return d.Decode(&state)
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !describes(state, files) {
		return damage.Errorf(metaPath, "it is missing or does not match the segment files")
	}
	for _, s := range state.Segments {
		path := filepath.Join(dir, segment.FileName(s))
		f, err := os.Open(path)
		switch {
		case errors.Is(err, fs.ErrNotExist) && s.SealTime.IsZero():
			continue // the last segment is listed before it is created
		case errors.Is(err, fs.ErrNotExist):
			return damage.Errorf(path, "it is missing")
		case err != nil:
			return err
		}
		err = checkSegment(f, s)
		f.Close()
		if err != nil {
			return &damage.Error{Path: path, Cause: err}
		}
	}
	return nil
}

// describes reports whether state is consistent with itself and with files, which maps segment IDs to base indexes.
// Older files that state does not list are left by an interrupted truncation.
func describes(state types.PersistentState, files map[uint64]uint64) bool {
	for id := range files {
		if id >= state.NextSegmentID || len(state.Segments) == 0 {
			return false
		}
	}
	for i, s := range state.Segments {
		last := i == len(state.Segments)-1
		if base, ok := files[s.ID]; ok && base != s.BaseIndex || s.MinIndex < s.BaseIndex || s.SealTime.IsZero() != last {
			return false
		}
		if last && (s.MaxIndex != 0 || s.ID+1 != state.NextSegmentID) {
			return false
		}
	}
	return true
}

func checkSegment(f *os.File, s types.SegmentInfo) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	sealed := !s.SealTime.IsZero()
	if !sealed && info.Size() < int64(s.SizeLimit) { // segments are preallocated
		return fmt.Errorf("it is truncated to %d of %d bytes", info.Size(), s.SizeLimit)
	}
	header := make([]byte, segmentHeaderSize)
	if _, err := f.ReadAt(header, 0); err != nil {
		return fmt.Errorf("read header: %w", err)
	}
	if !isZero(header) && (little.Uint64(header) != segmentMagic || little.Uint64(header[8:]) != s.BaseIndex ||
		little.Uint64(header[16:]) != s.ID || little.Uint64(header[24:]) != s.Codec) {
		return errors.New("its header is invalid or does not match " + metadb.FileName)
	}
	var end int64
	batch, valid, err := readBatch(f, 0)
	for ; valid; batch, valid, err = readBatch(f, end) {
		end += int64(len(batch))
	}
	if err != nil {
		return err
	}
	var damaged bool
	switch {
	case sealed:
		damaged = uint64(end) <= s.IndexStart
	case batch != nil && !hasUnwrittenSector(batch, end):
		damaged = true
	default:
		if damaged, err = hasBatchAfter(f, end); err != nil {
			return err
		}
	}
	if damaged {
		return fmt.Errorf("the entries at offset %d are invalid", end)
	}
	return nil
}

// readBatch returns the batch at offset start, including its commit frame, and whether its CRC is correct. The batch is
// nil if the frames there do not end with a commit frame.
func readBatch(f *os.File, start int64) (batch []byte, valid bool, err error) {
	first := max(start, segmentHeaderSize)
	var header [frameHeaderSize]byte
	for at := first; ; {
		if _, err := f.ReadAt(header[:], at); errors.Is(err, io.EOF) {
			return nil, false, nil
		} else if err != nil {
			return nil, false, err
		}
		kind, value := header[0], little.Uint32(header[4:])
		switch {
		case kind == segment.FrameCommit && at > first:
			batch = make([]byte, at+frameHeaderSize-start)
			if _, err := f.ReadAt(batch, start); err != nil {
				return nil, false, err
			}
			return batch, crc32.Checksum(batch[:at-start], castagnoli) == value, nil
		case kind == segment.FrameEntry || kind == segment.FrameIndex:
			at += frameHeaderSize + (int64(value)+frameHeaderSize-1)&^(frameHeaderSize-1)
		default:
			return nil, false, nil
		}
	}
}

// hasUnwrittenSector reports whether the part of some sector that a batch at offset start covers is all zeros, as after
// a power loss during the write.
func hasUnwrittenSector(batch []byte, start int64) bool {
	head := min(int(sectorSize-start%sectorSize), len(batch))
	for sector := range slices.Chunk(batch[head:], sectorSize) {
		if isZero(sector) {
			return true
		}
	}
	return isZero(batch[:head])
}

// hasBatchAfter reports whether a valid batch follows some commit frame at or after offset. Each batch is synced before
// the next is written, so the invalid bytes before it cannot be an interrupted write.
func hasBatchAfter(f *os.File, offset int64) (bool, error) {
	chunk := make([]byte, 64<<10)
	for {
		if data, err := f.Seek(offset, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return false, nil
		} else if err == nil { // skip the preallocated space, if the file system can
			offset = data
		}
		n, err := f.ReadAt(chunk, offset)
		if err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
		if !isZero(chunk[:n]) {
			for i := 0; i+frameHeaderSize <= n; i += frameHeaderSize {
				if little.Uint32(chunk[i:]) != uint32(segment.FrameCommit) {
					continue
				}
				if _, valid, err := readBatch(f, offset+int64(i)+frameHeaderSize); valid || err != nil {
					return valid, err
				}
			}
		}
		if n < len(chunk) {
			return false, nil
		}
		offset += int64(n)
	}
}
