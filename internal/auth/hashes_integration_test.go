//go:build integration

package auth

import (
	"bytes"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// runProgram calls a program that knows the hashes; it is part of every Debian.
func runProgram(t *testing.T, name string, args ...string) string {
	t.Helper()
	testenv.Program(t, name)
	out, err := exec.Command(name, args...).Output()
	if err != nil {
		t.Fatalf("%s %q: %v", name, args, err)
	}
	return string(bytes.TrimSpace(out))
}

// Each hash is made by the C library or openssl, and must let in its own password and no other.
func TestVerifierAcceptsLibcAndOpenSSLHashes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for name, make := range map[string]func(password string) string{
		"des":      func(p string) string { return runProgram(t, "perl", "-e", "print crypt($ARGV[0], 'ab')", p) },
		"des salt": func(p string) string { return runProgram(t, "perl", "-e", "print crypt($ARGV[0], 'z/')", p) },
		"md5":      func(p string) string { return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$1$saltsalt$')", p) },
		"sha256": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$5$saltsaltsalt$')", p)
		},
		"sha512": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$6$rounds=1000$salt$')", p)
		},
		"bcrypt": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$2b$04$abcdefghijklmnopqrstuu')", p)
		},
		"bcrypt 2y": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$2y$04$abcdefghijklmnopqrstuu')", p)
		},
		"yescrypt": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$y$j75$0123456789abcdef')", p)
		},
		"sha1": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$sha1$1000$saltsalt$')", p)
		},
		"scrypt": func(p string) string {
			return runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$7$9/..../....saltsalt')", p)
		},
		"apr1":        func(p string) string { return runProgram(t, "openssl", "passwd", "-apr1", p) },
		"openssl 1":   func(p string) string { return runProgram(t, "openssl", "passwd", "-1", p) },
		"openssl 5":   func(p string) string { return runProgram(t, "openssl", "passwd", "-5", p) },
		"openssl 6":   func(p string) string { return runProgram(t, "openssl", "passwd", "-6", p) },
		"sha, salted": saltedForTest,
	} {
		t.Run(name, func(t *testing.T) {
			for _, password := range []string{"secret", "a", "pass:word with blanks", "käse", randomText(random, 7), randomText(random, 8), randomText(random, 33), randomText(random, 70)} {
				hash := make(password)
				v, err := newVerifier(hash, defaultMaxBcryptCost)
				if err != nil {
					t.Fatalf("newVerifier(%q) = %v", hash, err)
				}
				if !v.check(password) {
					t.Errorf("%q is not the password of %q", password, hash)
				}
				for _, wrong := range []string{"", "x" + password, "S" + password[1:]} {
					if v.check(wrong) {
						t.Errorf("%q lets in %q, which is %q", hash, wrong, password)
					}
				}
			}
		})
	}
}

// bcrypt looks at 72 bytes: a longer password is refused, or two would be one.
func TestBcryptRejectsPasswordOver72Bytes(t *testing.T) {
	long := strings.Repeat("a", 72)
	hash := runProgram(t, "perl", "-e", "print crypt($ARGV[0], '$2b$04$abcdefghijklmnopqrstuu')", long)
	v, err := newVerifier(hash, defaultMaxBcryptCost)
	if err != nil {
		t.Fatal(err)
	}
	if !v.check(long) || v.check(long+"a") {
		t.Errorf("72 bytes: %v, 73 bytes: %v, want only the first", v.check(long), v.check(long+"a"))
	}
}
