package cluster

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"

	"golang.org/x/crypto/argon2"
)

// NewSecret makes a secret nobody can guess: 256 random bits in 43 characters.
func NewSecret() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails: crypto/rand ends the program instead
	return base64.RawURLEncoding.EncodeToString(b)
}

// Keys is what a secret gives: proof of membership on connections, and the seal of packets. It never
// changes and may be shared, by several nodes of one test too.
type Keys struct {
	now *keySet
	old *keySet // nil outside of a change of the secret
}

// keySet is what one secret gives.
type keySet struct {
	root   []byte
	proof  []byte // of what the root was made of
	packet []byte
	ca     *authority
}

// DeriveKeys makes the keys of a cluster. It works for about a tenth of a second and in 64 MiB, so that
// guessing is slow: do it once. An empty secret gives keys that everybody has; Config.Check lets it pass on
// loopback addresses only.
//
// A secret is changed in three rounds over all nodes, each node being restarted in its turn: first secret
// = old, second = new, so that everybody accepts both; then the other way round, so that everybody shows
// the new one; then the new one alone.
func DeriveKeys(secret, oldSecret, clusterName string) (*Keys, error) {
	if clusterName == "" {
		clusterName = "cohort"
	}
	return deriveKeys(secret, oldSecret, clusterName, deriveRoot)
}

// deriveKeys makes Keys with the roots that root finds.
func deriveKeys(secret, oldSecret, clusterName string, root func(secret, clusterName string) []byte) (*Keys, error) {
	now, err := newSet(root(secret, clusterName), secret, clusterName)
	if err != nil {
		return nil, err
	}
	k := &Keys{now: now}
	if oldSecret != "" && oldSecret != secret {
		if k.old, err = newSet(root(oldSecret, clusterName), oldSecret, clusterName); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// deriveRoot is what takes so long; at once where there is nothing to guess.
func deriveRoot(secret, clusterName string) []byte {
	if secret == "" {
		root := sha256.Sum256([]byte("cohort cluster without a secret\x00" + clusterName))
		return root[:]
	}
	// RFC 9106, section 4: the second recommended parameter set.
	return argon2.IDKey([]byte(secret), []byte("cohort cluster 1\x00"+clusterName), 3, 64<<10, 4, rootSize)
}

// Root is what a secret was made into, for another program of the same node: as secret as the secret. Proof tells which
// secret and cluster it belongs to, to those who have the root.
type Root struct {
	Root  []byte `json:"Root"`
	Proof []byte `json:"Proof"`
}

// Roots are those of k.
func (k *Keys) Roots() (all []Root) {
	for _, s := range k.sets() {
		all = append(all, Root{s.root, s.proof})
	}
	return all
}

// ResumeKeys is DeriveKeys, at once where known has the root of a secret.
func ResumeKeys(known []Root, secret, oldSecret, clusterName string) (*Keys, error) {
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

const rootSize = 32

func proof(root []byte, secret, clusterName string) []byte {
	h := hmac.New(sha256.New, root)
	fmt.Fprintf(h, "proof %q of %q", secret, clusterName)
	return h.Sum(nil)
}

func newSet(root []byte, secret, clusterName string) (*keySet, error) {
	s := &keySet{root: root, proof: proof(root, secret, clusterName)}
	s.packet = s.derive("packets")
	var err error
	if s.ca, err = newAuthority(s.derive("certificates")); err != nil {
		return nil, fmt.Errorf("derive the cluster's keys: %w", err)
	}
	return s, nil
}

// derive makes a 32 byte key for one purpose.
func (s *keySet) derive(info string) []byte {
	key, err := hkdf.Expand(sha256.New, s.root, "cohort "+info, 32)
	if err != nil {
		panic("cluster: HKDF refused 32 bytes: " + err.Error())
	}
	return key
}

// Derive makes a 32 byte key for a purpose of the caller's, the same on every node of the cluster.
func (k *Keys) Derive(info string) []byte { return k.now.derive("sub " + info) }

// DeriveOld is Derive with the old secret; nil when there is none. What is checked with Derive's key may
// be checked with this one too.
func (k *Keys) DeriveOld(info string) []byte {
	if k.old == nil {
		return nil
	}
	return k.old.derive("sub " + info)
}

// sets are all that is accepted, the one that is used first.
func (k *Keys) sets() []*keySet {
	if k.old == nil {
		return []*keySet{k.now}
	}
	return []*keySet{k.now, k.old}
}
