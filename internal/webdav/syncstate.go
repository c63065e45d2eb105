package webdav

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"time"
)

// A sync token identifies a sync state: the names and ETags of all objects in an address book. Each state
// is an immutable file in the collection, named after the hash of its content. The changes that a client has missed are
// the difference between that state and the current directory. This detects every write, whether it comes from this
// node, another node or another program. Nodes that serve the same directory accept each other's tokens, without a
// replicated change log.
const (
	stateDir    = reservedPrefix + "sync" // inside the collection
	statePrefix = "urn:x-cohort:sync:"

	maxStates          = 1000
	maxTotalStateBytes = 16 << 20 // total per collection
	maxStateBytes      = 64 << 20 // per state, uncompressed
)

// errInvalidSyncToken is returned for a token whose state has been pruned or belongs to another collection.
var errInvalidSyncToken = errPrecondition(http.StatusForbidden, "valid-sync-token")

// packState encodes a sync state and returns its token.
func packState(entries []objectVersion) (text []byte, token string) {
	for _, version := range entries {
		text = append(text, version.base...)
		text = append(text, 0) // names and ETags never contain NUL
		text = append(text, version.tag...)
		text = append(text, 0)
	}
	sum := sha256.Sum256(text)
	return text, statePrefix + hex.EncodeToString(sum[:16])
}

// unpackState decodes a sync state and verifies that it matches the token.
func unpackState(text []byte, token string) ([]objectVersion, error) {
	fields := strings.Split(string(text), "\x00")
	if len(fields)%2 != 1 {
		return nil, errInvalidSyncToken
	}
	entries := make([]objectVersion, 0, len(fields)/2)
	for i := 0; i+1 < len(fields); i += 2 {
		entries = append(entries, objectVersion{base: fields[i], tag: fields[i+1]})
	}
	if _, is := packState(entries); is != token || !slices.IsSortedFunc(entries, byBase) {
		return nil, errInvalidSyncToken
	}
	return entries, nil
}

// stateFile returns the name of the file that stores a token's state. It validates the token, which therefore cannot
// name any other file.
func stateFile(dir, token string) (string, error) {
	hash, ok := strings.CutPrefix(token, statePrefix)
	if raw, err := hex.DecodeString(hash); !ok || err != nil || len(raw) != 16 || hash != strings.ToLower(hash) {
		return "", errInvalidSyncToken
	}
	return join(join(dir, stateDir), hash), nil
}

// loadState reads the sync state of a token and marks it as recently used.
func (d *davRequest) loadState(dir, token string) ([]objectVersion, error) {
	name, err := stateFile(dir, token)
	if err != nil {
		return nil, err
	}

	f, err := d.t.open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errInvalidSyncToken
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(flate.NewReader(f), maxStateBytes))
	if err != nil {
		return nil, errInvalidSyncToken // corrupt: the client must do a full sync
	}
	d.touch(name)
	return unpackState(text, token)
}

// touch marks a sync state as recently used. If that fails, the state is merely pruned sooner.
func (d *davRequest) touch(name string) { _ = d.t.setTime(name, time.Now()) }

// saveState stores the sync state of a collection and returns its token.
func (d *davRequest) saveState(dir string, entries []objectVersion) (token string, err error) {
	text, token := packState(entries)
	name, err := stateFile(dir, token)
	if err != nil {
		return "", err
	}

	if _, err := d.t.lstat(name); err == nil {
		d.touch(name)
		return token, nil
	}

	var packed bytes.Buffer
	w, err := flate.NewWriter(&packed, flate.BestSpeed)
	if err != nil {
		return "", err
	}

	if _, err = w.Write(text); err == nil {
		err = w.Close()
	}
	if err != nil {
		return "", err
	}

	store := d.props
	store.syncMode = syncNone // losing a state only forces a full sync
	if err := store.saveSidecar(name, packed.Bytes()); err != nil {
		return "", err
	}
	return token, d.pruneStates(join(dir, stateDir))
}

// pruneStates removes the least recently used sync states until the limits on count and size are met.
func (d *davRequest) pruneStates(dir string) error {
	var all []fs.FileInfo
	var size int64
	err := d.t.forEachEntry(dir, func(_ string, info fs.FileInfo) error {
		all = append(all, info)
		size += info.Size()
		return nil
	})
	if err != nil {
		return err
	}

	slices.SortFunc(all, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	for len(all) > 1 && (len(all) > maxStates || size > maxTotalStateBytes) {
		if err := d.t.remove(join(dir, all[0].Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err // ErrNotExist is fine: another node may have removed it
		}
		size -= all[0].Size()
		all = all[1:]
	}
	return nil
}
