package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"
	"golang.org/x/crypto/chacha20poly1305"

	"github.com/cohortd/cohort/cachefsm/certstore"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	opTimeout = 10 * time.Second // longer than an election
	// challengeTimeout bounds how long a client's request waits for the lookup of a challenge.
	challengeTimeout = 2 * time.Second
	// lockTTL bounds how long a dead node keeps a lock. A live one renews it three times in that period.
	lockTTL    = 30 * time.Second
	lockPoll   = time.Second
	lockPrefix = "locks/"

	sealVersion = 1
)

// Group is the raft group that has the certificate store. *cachefsm.Group implements it.
type Group interface {
	Do(ctx context.Context, o []byte) (op.Result, error)
	Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error)
}

// keyring holds the 32-byte keys of the current cluster secret and, during a rotation, of the old one.
type keyring [][]byte

// seal encrypts a value once with each key, using XChaCha20-Poly1305, and binds it to its name. In every step of a
// rotation, all nodes then share a key for it.
//
//	sealed = version { length nonce ciphertext }
func (keys keyring) seal(name string, value []byte) []byte {
	sealed := []byte{sealVersion}
	for _, key := range keys {
		aead, _ := chacha20poly1305.NewX(key) // fails only for a key of another size
		nonce := make([]byte, aead.NonceSize())
		rand.Read(nonce)
		sealed = op.AppendBytes(sealed, aead.Seal(nonce, nonce, value, []byte(name)))
	}
	return sealed
}

// open decrypts a value, or returns nil. exact reports whether it was sealed with these keys and no others.
func (keys keyring) open(name string, sealed []byte) (value []byte, exact bool) {
	r := op.NewReader(sealed)
	copies := 0
	opened := 0
	for valid := r.Byte() == sealVersion; valid && r.Len() > 0 && r.OK(); copies++ {
		b := r.Bytes()
		n := min(len(b), chacha20poly1305.NonceSizeX)
		for _, key := range keys {
			if aead, _ := chacha20poly1305.NewX(key); n == aead.NonceSize() {
				if plain, err := aead.Open(nil, b[:n], b[n:], []byte(name)); err == nil {
					value = plain
					opened++
				}
			}
		}
	}
	return value, opened == len(keys) && copies == len(keys)
}

// storage implements certmagic.Storage on the certificate store. A value that cannot be decrypted does not exist.
type storage struct {
	group Group
	keys  keyring
	locks sync.Map // by name, the function that releases each lock of this node
}

func (s *storage) do(ctx context.Context, o []byte) (op.Code, error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	r, err := s.group.Do(ctx, o)
	if err == nil && r.Code != op.OK && r.Code != op.Exists {
		err = errors.New(r.Code.String())
	}
	if err != nil {
		return r.Code, fmt.Errorf("write to the cluster's certificate store: %w", err)
	}
	return r.Code, nil
}

// read returns the result of a read-only op, which is nil for a missing key.
func (s *storage) read(ctx context.Context, o []byte, linearizable bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	r, err := s.group.Read(ctx, o, linearizable)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's certificate store: %w", err)
	}
	return r.Bytes, nil
}

// peek returns the value of a key in the local replica, or nil.
func (s *storage) peek(key string) []byte {
	sealed, _ := s.read(context.Background(), certstore.Get(key), false) // a local read cannot fail
	value, _ := s.keys.open(key, sealed)
	return value
}

func (s *storage) Store(ctx context.Context, key string, value []byte) error {
	_, err := s.do(ctx, certstore.Put(key, s.keys.seal(key, value)))
	return err
}

func (s *storage) Load(ctx context.Context, key string) ([]byte, error) {
	sealed, err := s.read(ctx, certstore.Get(key), true)
	value, _ := s.keys.open(key, sealed)
	if err == nil && value == nil {
		err = fs.ErrNotExist
	}
	return value, err
}

func (s *storage) Exists(ctx context.Context, key string) bool {
	_, err := s.Load(ctx, key)
	return err == nil
}

func (s *storage) Stat(ctx context.Context, key string) (certmagic.KeyInfo, error) {
	value, err := s.Load(ctx, key)
	return certmagic.KeyInfo{Key: key, Size: int64(len(value)), IsTerminal: true}, err
}

// Delete deletes a key, and the keys below it.
func (s *storage) Delete(ctx context.Context, key string) error {
	keys, err := s.List(ctx, key, true)
	for _, key := range append(keys, key) {
		if err == nil {
			_, err = s.do(ctx, certstore.Put(key, nil))
		}
	}
	return err
}

// List returns the keys below the directory dir. Unless recursive is set, it returns a subdirectory instead of its keys.
func (s *storage) List(ctx context.Context, dir string, recursive bool) (keys []string, err error) {
	prefix := strings.TrimPrefix(dir+"/", "/")
	lines, err := s.read(ctx, certstore.List(prefix), true)
	for line := range strings.Lines(string(lines)) {
		key := strings.TrimSuffix(line, "\n")
		if child, _, _ := strings.Cut(key[len(prefix):], "/"); !recursive {
			key = prefix + child
		}
		keys = append(keys, key)
	}
	return slices.Compact(keys), err
}

// reseal encrypts every readable value with exactly this node's keys. Each step of a rotation restarts all nodes, so the
// last one leaves the values with the keys of that step.
func (s *storage) reseal(ctx context.Context) error {
	keys, err := s.List(ctx, "", true)
	for _, key := range keys {
		var sealed []byte
		if err == nil {
			sealed, err = s.read(ctx, certstore.Get(key), true)
		}
		if value, exact := s.keys.open(key, sealed); value != nil && !exact {
			_, err = s.do(ctx, certstore.Swap(key, sealed, s.keys.seal(key, value), 0))
		}
	}
	return err
}

// TryLock takes a lock if it is free, and renews it until Unlock. A node that is paused for lockTTL loses its locks
// without noticing, which at worst causes a second order.
func (s *storage) TryLock(ctx context.Context, name string) (bool, error) {
	token := []byte(rand.Text())
	take := certstore.Swap(lockPrefix+name, token, token, lockTTL)
	if code, err := s.do(ctx, take); err != nil || code != op.OK {
		return false, err
	}

	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(renewing, lockTTL/3) {
			_, _ = s.do(renewing, take)
		}
	})

	s.locks.Store(name, func(ctx context.Context) error {
		stop()
		wg.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockPoll) // also during a shutdown
		defer cancel()
		_, err := s.do(ctx, certstore.Swap(lockPrefix+name, token, nil, 0))
		return err
	})
	return true, nil
}

func (s *storage) Lock(ctx context.Context, name string) error {
	for {
		if ok, err := s.TryLock(ctx, name); ok || err != nil {
			return err
		}
		if !clock.Sleep(ctx, lockPoll) {
			return ctx.Err()
		}
	}
}

func (s *storage) Unlock(ctx context.Context, name string) error {
	if release, ok := s.locks.LoadAndDelete(name); ok {
		return release.(func(context.Context) error)(ctx)
	}
	return nil
}

// challengeStorage is the storage for answering challenges. It fails sooner without a quorum.
type challengeStorage struct{ *storage }

func (s challengeStorage) Load(ctx context.Context, key string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, challengeTimeout)
	defer cancel()
	return s.storage.Load(ctx, key)
}
