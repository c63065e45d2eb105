package auth

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"strconv"
	"strings"

	"github.com/go-crypt/x/crypt"
	"github.com/go-crypt/x/yescrypt"
	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/crypto/scrypt"
)

// passwordVerifier checks passwords against one hash.
type passwordVerifier struct {
	check func(password string) bool // nil: none is right
	slow  bool                       // made to take long
	kind  string                     // of two that are equal, one check takes as long as the other
}

// Bounds of what a hash may cost. A file that asks for more is a way to stop the node.
const (
	defaultMaxBcryptCost   = 14
	maxRounds              = 200_000
	maxBcryptPasswordBytes = 72       // bcrypt sees no more, and calls two passwords equal that begin alike
	maxHashMemory          = 64 << 20 // bytes that checking one password takes
	maxPasses              = 16       // of Argon2 over its memory
	desHashLength          = 13

	kindDES = "des"
)

// newVerifier knows the hashes of htpasswd, mkpasswd and /etc/shadow by how they begin. What it does not know
// matches no password: a hash must never be taken for a password in the clear. maxCost bounds that of bcrypt.
func newVerifier(hash string, maxCost int) (passwordVerifier, error) {
	scheme, rest := "", ""
	if text, ok := strings.CutPrefix(hash, "$"); ok {
		scheme, rest, _ = strings.Cut(text, "$")
	}
	switch scheme {
	case "apr1", "1":
		return newMD5CryptVerifier("$"+scheme+"$", rest)
	case "2a", "2b", "2y":
		return newBcryptVerifier(hash, maxCost)
	case "5":
		return newSHACryptVerifier("sha256", sha256.New, rest)
	case "6":
		return newSHACryptVerifier("sha512", sha512.New, rest)
	case "y":
		return newYescryptVerifier(hash)
	case "7":
		return newScryptVerifier(rest)
	case "sha1":
		return newSHA1CryptVerifier(rest)
	case "argon2id":
		return newArgon2Verifier(rest)
	}
	switch {
	case strings.HasPrefix(hash, "{SHA}"):
		return newSHA1Verifier(hash[len("{SHA}"):], false)
	case strings.HasPrefix(hash, "{SSHA}"):
		return newSHA1Verifier(hash[len("{SSHA}"):], true)
	case hash == "", strings.HasPrefix(hash, "!"), strings.HasPrefix(hash, "*"), hash == "x":
		return passwordVerifier{}, errors.New("the account is locked")
	case len(hash) == desHashLength && isItoa64(hash):
		return passwordVerifier{kind: kindDES, check: func(password string) bool { return constantTimeEqual(desCrypt(password, hash[:2]), hash) }}, nil
	}
	return passwordVerifier{}, errors.New("the kind of hash is not known: bcrypt (htpasswd -B) is a good one")
}

var errMalformedHash = errors.New("the hash is damaged")

func constantTimeEqual(a, b string) bool {
	one, other := digest(a), digest(b)
	return subtle.ConstantTimeCompare(one[:], other[:]) == 1
}

// newSHA1Verifier is {SHA} and {SSHA}: the digest, then the salt, in base64.
func newSHA1Verifier(text string, salted bool) (passwordVerifier, error) {
	raw, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(raw) < sha1.Size || !salted && len(raw) != sha1.Size {
		return passwordVerifier{}, errMalformedHash
	}
	want, salt := raw[:sha1.Size], string(raw[sha1.Size:])
	return passwordVerifier{kind: "sha", check: func(password string) bool {
		got := sha1.Sum([]byte(password + salt))
		return subtle.ConstantTimeCompare(got[:], want) == 1
	}}, nil
}

func newBcryptVerifier(hash string, maxCost int) (passwordVerifier, error) {
	cost, err := bcrypt.Cost([]byte(hash))
	switch {
	case err != nil:
		return passwordVerifier{}, fmt.Errorf("%w: %w", errMalformedHash, err)
	case cost > maxCost:
		return passwordVerifier{}, fmt.Errorf("bcrypt's cost %d is above %d", cost, maxCost)
	}
	return passwordVerifier{slow: true, kind: fmt.Sprint("bcrypt ", cost), check: func(password string) bool {
		return len(password) <= maxBcryptPasswordBytes && bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
	}}, nil
}

// newSHACryptVerifier is $5$ and $6$: [rounds=N$]SALT$HASH.
func newSHACryptVerifier(name string, newHash func() hash.Hash, text string) (passwordVerifier, error) {
	rounds := 5000
	if digits, ok := strings.CutPrefix(text, "rounds="); ok {
		digits, rest, _ := strings.Cut(digits, "$")
		n, err := strconv.Atoi(digits)
		if err != nil || n > maxRounds {
			return passwordVerifier{}, fmt.Errorf("%q rounds are not from 1000 to %d", digits, maxRounds)
		}
		rounds, text = max(n, 1000), rest
	}
	salt, want, _ := strings.Cut(text, "$")
	if len(want) != base64.RawStdEncoding.EncodedLen(newHash().Size()) {
		return passwordVerifier{}, errMalformedHash
	}
	salt = salt[:min(len(salt), 16)]
	return passwordVerifier{slow: true, kind: fmt.Sprint(name, " ", rounds), check: func(password string) bool {
		return constantTimeEqual(string(crypt.KeySHACrypt(newHash, []byte(password), []byte(salt), rounds)), want)
	}}, nil
}

// newSHA1CryptVerifier is $sha1$ROUNDS$SALT$HASH of NetBSD.
func newSHA1CryptVerifier(text string) (passwordVerifier, error) {
	parts := strings.Split(text, "$")
	if len(parts) != 3 || len(parts[2]) != 28 { // 20 bytes, and the first one again
		return passwordVerifier{}, errMalformedHash
	}
	rounds, err := strconv.ParseUint(parts[0], 10, 32)
	if err != nil || rounds < 1 || rounds > maxRounds {
		return passwordVerifier{}, fmt.Errorf("%q rounds are not from 1 to %d", parts[0], maxRounds)
	}
	salt, want := parts[1], parts[2]
	return passwordVerifier{slow: true, kind: fmt.Sprint("sha1 ", rounds), check: func(password string) bool {
		return constantTimeEqual(string(crypt.KeySHA1Crypt([]byte(password), []byte(salt), uint32(rounds))), want)
	}}, nil
}

// newYescryptVerifier is $y$PARAMETERS$SALT$HASH.
func newYescryptVerifier(hash string) (passwordVerifier, error) {
	parts := strings.Split(hash, "$")
	if len(parts) != 5 {
		return passwordVerifier{}, errMalformedHash
	}
	_, ln, r, err := yescrypt.DecodeSetting([]byte(parts[2]))
	switch {
	case err != nil:
		return passwordVerifier{}, fmt.Errorf("%w: %w", errMalformedHash, err)
	case ln < 1 || ln > 40 || r < 1 || r > 1<<10 || 128*r<<ln > maxHashMemory:
		return passwordVerifier{}, errHashTooExpensive
	}
	return passwordVerifier{slow: true, kind: "yescrypt " + parts[2], check: func(password string) bool {
		got, err := yescrypt.Hash([]byte(password), []byte(hash))
		return err == nil && constantTimeEqual(string(bytes.TrimSpace(got)), hash)
	}}, nil
}

var errHashTooExpensive = fmt.Errorf("it wants more than %d MB of memory, or more passes", maxHashMemory>>20)

// newScryptVerifier is $7$NRRRRRPPPPPSALT$HASH: the logarithm of N, and r and p in five digits each, the lowest first.
func newScryptVerifier(text string) (passwordVerifier, error) {
	setting, want, ok := strings.Cut(text, "$")
	if !ok || len(setting) < 11 || len(want) != 43 || !isItoa64(setting[:11]) {
		return passwordVerifier{}, errMalformedHash
	}
	ln, r, p := int(fromItoa64(setting[0])), 0, 0
	for i := 4; i >= 0; i-- {
		r, p = r<<6|int(fromItoa64(setting[1+i])), p<<6|int(fromItoa64(setting[6+i]))
	}
	salt := setting[11:]
	switch {
	case ln < 1 || r < 1 || p < 1:
		return passwordVerifier{}, errMalformedHash
	case ln > 40 || r > 1<<10 || p > maxPasses || 128*r<<ln > maxHashMemory:
		return passwordVerifier{}, errHashTooExpensive
	}
	return passwordVerifier{slow: true, kind: "scrypt " + setting[:11], check: func(password string) bool {
		got, err := scrypt.Key([]byte(password), []byte(salt), 1<<ln, r, p, 32)
		return err == nil && constantTimeEqual(string(yescrypt.Encode64(got)), want)
	}}, nil
}

// newArgon2Verifier is $argon2id$v=19$m=KIB,t=PASSES,p=LANES$SALT$HASH, with base64 that is not padded.
func newArgon2Verifier(text string) (passwordVerifier, error) {
	parts := strings.Split(text, "$")
	if len(parts) != 4 || parts[0] != "v=19" {
		return passwordVerifier{}, errMalformedHash
	}
	var memory, passes uint32
	var lanes uint8
	_, err := fmt.Sscanf(parts[1], "m=%d,t=%d,p=%d", &memory, &passes, &lanes)
	salt, saltErr := base64.RawStdEncoding.DecodeString(parts[2])
	want, wantErr := base64.RawStdEncoding.DecodeString(parts[3])
	switch {
	case err != nil, saltErr != nil, wantErr != nil, len(want) < 4, len(want) > 128, passes < 1, lanes < 1:
		return passwordVerifier{}, errMalformedHash
	case memory > maxHashMemory>>10, passes > maxPasses:
		return passwordVerifier{}, errHashTooExpensive
	}
	return passwordVerifier{slow: true, kind: "argon2id " + parts[1], check: func(password string) bool {
		got := argon2.IDKey([]byte(password), salt, passes, memory, lanes, uint32(len(want)))
		return subtle.ConstantTimeCompare(got, want) == 1
	}}, nil
}
