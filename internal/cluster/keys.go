package cluster

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"runtime/debug"

	"golang.org/x/crypto/argon2"
)

// NewSecret returns a new cluster secret: 256 random bits, encoded as 43 characters.
func NewSecret() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never returns an error; crypto/rand crashes the program instead
	return base64.RawURLEncoding.EncodeToString(b)
}

// Keys holds the keys derived from the cluster secret, which authenticate connections and encrypt packets. It is
// immutable and may be shared, for example by several nodes in a test.
type Keys struct {
	current *keySet
	old     *keySet // nil except during secret rotation
}

// keySet holds the keys derived from one secret.
type keySet struct {
	root   []byte
	proof  []byte // HMAC that identifies the secret and cluster name behind root
	packet []byte
	ca     *certAuthority
}

// DeriveKeys derives a cluster's keys with Argon2id. To slow down guessing it takes about 100 ms and 64 MiB, so it is
// skipped for a secret whose root key is in known. An empty secret gives publicly known keys, which only a node
// without a cluster port may use.
//
// Rotating a secret takes three rolling restarts. First set secret to the old value and oldSecret to the new one, so
// that all nodes accept both. Then swap them, so that all nodes use the new one. Finally remove the old value.
func DeriveKeys(known []RootKey, secret, oldSecret, clusterName string) (*Keys, error) {
	if clusterName == "" {
		clusterName = "cohort"
	}
	return deriveKeys(secret, oldSecret, clusterName, func(secret, clusterName string) []byte {
		for _, r := range known {
			if len(r.Root) == rootSize && hmac.Equal(r.Proof, proof(r.Root, secret, clusterName)) {
				return r.Root
			}
		}
		return deriveRoot(secret, clusterName)
	})
}

// deriveKeys builds Keys, using root to obtain the root key of each secret.
func deriveKeys(secret, oldSecret, clusterName string, root func(secret, clusterName string) []byte) (*Keys, error) {
	now, err := newKeySet(root(secret, clusterName), secret, clusterName)
	if err != nil {
		return nil, err
	}
	k := &Keys{current: now}
	if oldSecret != "" && oldSecret != secret {
		k.old, err = newKeySet(root(oldSecret, clusterName), oldSecret, clusterName)
		if err != nil {
			return nil, err
		}
	}
	return k, nil
}

// deriveRoot derives the root key, which is the slow step. An empty secret needs no protection and is only hashed.
func deriveRoot(secret, clusterName string) []byte {
	if secret == "" {
		root := sha256.Sum256([]byte("cohort cluster without a secret\x00" + clusterName))
		return root[:]
	}
	// Without this, Argon2's 64 MiB would stay resident for minutes: a collection during the derivation finds them in
	// use, and sets the next heap goal to twice that size.
	defer debug.FreeOSMemory()
	// RFC 9106, section 4: the second recommended parameter set.
	return argon2.IDKey([]byte(secret), []byte("cohort cluster 1\x00"+clusterName), 3, 64<<10, 4, rootSize)
}

// RootKey is the key derived from a secret, for passing to the new binary in an upgrade. It is as sensitive as the
// secret. Proof lets the holder check which secret and cluster name it belongs to.
type RootKey struct {
	Root  []byte `json:"root"`
	Proof []byte `json:"proof"`
}

// Roots returns the root keys of the current and, if set, the old secret.
func (k *Keys) Roots() (all []RootKey) {
	for _, s := range k.sets() {
		all = append(all, RootKey{s.root, s.proof})
	}
	return all
}

const rootSize = 32

func proof(root []byte, secret, clusterName string) []byte {
	h := hmac.New(sha256.New, root)
	fmt.Fprintf(h, "proof %q of %q", secret, clusterName)
	return h.Sum(nil)
}

func newKeySet(root []byte, secret, clusterName string) (*keySet, error) {
	s := &keySet{root: root, proof: proof(root, secret, clusterName)}
	s.packet = s.derive("packets")
	var err error
	s.ca, err = newCertAuthority(s.derive("certificates"))
	if err != nil {
		return nil, fmt.Errorf("derive cluster keys: %w", err)
	}
	return s, nil
}

// derive returns a 32-byte key for the purpose info, using HKDF.
func (s *keySet) derive(info string) []byte {
	key, err := hkdf.Expand(sha256.New, s.root, "cohort "+info, 32)
	if err != nil {
		panic("cluster: derive key with HKDF: " + err.Error())
	}
	return key
}

// Derive returns a 32-byte key for the caller's purpose info. It is the same on every node of the cluster.
func (k *Keys) Derive(info string) []byte { return k.current.derive("sub " + info) }

// DeriveOld is like Derive for the old secret, and returns nil if there is none. Callers should accept this key
// wherever they verify with Derive's.
func (k *Keys) DeriveOld(info string) []byte {
	if k.old == nil {
		return nil
	}
	return k.old.derive("sub " + info)
}

// sets returns all accepted key sets, the current one first.
func (k *Keys) sets() []*keySet {
	if k.old == nil {
		return []*keySet{k.current}
	}
	return []*keySet{k.current, k.old}
}
