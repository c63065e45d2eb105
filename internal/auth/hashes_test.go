package auth

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// run calls a program that knows the hashes; it is part of every Debian.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	testenv.Program(t, name)
	out, err := exec.Command(name, args...).Output()
	if err != nil {
		t.Fatalf("%s %q: %v", name, args, err)
	}
	return string(bytes.TrimSpace(out))
}

// Each hash is made by the C library or openssl, and must let in its own password and no other.
func TestHashesOfOthers(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for name, make := range map[string]func(password string) string{
		"des":      func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], 'ab')", p) },
		"des salt": func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], 'z/')", p) },
		"md5":      func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], '$1$saltsalt$')", p) },
		"sha256":   func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], '$5$saltsaltsalt$')", p) },
		"sha512":   func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], '$6$rounds=1000$salt$')", p) },
		"bcrypt": func(p string) string {
			return run(t, "perl", "-e", "print crypt($ARGV[0], '$2b$04$abcdefghijklmnopqrstuu')", p)
		},
		"bcrypt 2y": func(p string) string {
			return run(t, "perl", "-e", "print crypt($ARGV[0], '$2y$04$abcdefghijklmnopqrstuu')", p)
		},
		"yescrypt": func(p string) string {
			return run(t, "perl", "-e", "print crypt($ARGV[0], '$y$j75$0123456789abcdef')", p)
		},
		"sha1": func(p string) string { return run(t, "perl", "-e", "print crypt($ARGV[0], '$sha1$1000$saltsalt$')", p) },
		"scrypt": func(p string) string {
			return run(t, "perl", "-e", "print crypt($ARGV[0], '$7$9/..../....saltsalt')", p)
		},
		"apr1":        func(p string) string { return run(t, "openssl", "passwd", "-apr1", p) },
		"openssl 1":   func(p string) string { return run(t, "openssl", "passwd", "-1", p) },
		"openssl 5":   func(p string) string { return run(t, "openssl", "passwd", "-5", p) },
		"openssl 6":   func(p string) string { return run(t, "openssl", "passwd", "-6", p) },
		"sha, salted": saltedForTest,
	} {
		t.Run(name, func(t *testing.T) {
			for _, password := range []string{"secret", "a", "pass:word with blanks", "käse", randomText(random, 7), randomText(random, 8), randomText(random, 33), randomText(random, 70)} {
				hash := make(password)
				v, err := newVerifier(hash, costliestBcrypt)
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

func saltedForTest(password string) string {
	for _, known := range []struct{ password, hash string }{{"secret", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="}} {
		if password == known.password {
			return known.hash
		}
	}
	return sshaOf(password, "salt")
}

func randomText(random *rand.Rand, n int) string {
	text := make([]byte, n)
	for i := range text {
		text[i] = byte('!' + random.IntN('~'-'!'))
	}
	text[0] = 'r' // programs take what begins with - for an option
	return string(text)
}

// What is no hash must not be a password, least of all itself.
func TestHashesThatNobodyHas(t *testing.T) {
	for hash, want := range map[string]string{
		"":                  "locked",
		"!":                 "locked",
		"!$6$salt$xyz":      "locked",
		"*":                 "locked",
		"x":                 "locked",
		"secret":            "not known",
		"ab:NANd1rDfiNc":    "not known",
		"$7$CU..../....x$y": "damaged",
		"$7$z/..../....salt$1234567890123456789012345678901234567890123": "memory",
		"$7$9/../z/....salt$1234567890123456789012345678901234567890123": "memory",
		"$gy$j75$salt$x": "not known",
		"$sha1$300000$a$" + strings.Repeat("b", 28): "rounds",
		"$sha1$10$a": "damaged",
		"$argon2id$v=19$m=99999999,t=1,p=1$c29tZXNhbHQ$MTIzNDU2Nzg": "memory",
		"$argon2id$v=19$m=64,t=99,p=1$c29tZXNhbHQ$MTIzNDU2Nzg":      "memory",
		"$argon2id$v=16$m=64,t=1,p=1$c29tZXNhbHQ$MTIzNDU2Nzg":       "damaged",
		"{SHA}":                         "damaged",
		"{SHA}!!!!":                     "damaged",
		"{SHA}5en6G6MezRroT3XKqkdPOmY/": "damaged",
		"{SSHA}YWJj":                    "damaged",
		"$1$salt":                       "damaged",
		"$apr1$salt$short":              "damaged",
		"$5$nosalt":                     "damaged",
		"$6$salt$short":                 "damaged",
		"$6$rounds=200001$a$b":          "rounds",
		"$6$rounds=x$a$b":               "rounds",
		"$2b$04$short":                  "damaged",
		"$2b$15$abcdefghijklmnopqrstuuabcdefghijklmnopqrstuuabcdefghijk": "above 14",
		"$y$j75$salt":               "damaged",
		"$y$jFT$0123456789abcdef$x": "memory",
		"$y$zzz$0123456789abcdef$x": "damaged",
	} {
		v, err := newVerifier(hash, costliestBcrypt)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("newVerifier(%q) = %v, want ...%s", hash, err, want)
		}
		if v.check != nil {
			for _, password := range []string{hash, "", "secret"} {
				if v.check(password) {
					t.Errorf("the hash %q lets in %q", hash, password)
				}
			}
		}
	}
}

// bcrypt looks at 72 bytes: a longer password is refused, or two would be one.
func TestLongPasswords(t *testing.T) {
	long := strings.Repeat("a", 72)
	hash := run(t, "perl", "-e", "print crypt($ARGV[0], '$2b$04$abcdefghijklmnopqrstuu')", long)
	v, err := newVerifier(hash, costliestBcrypt)
	if err != nil {
		t.Fatal(err)
	}
	if !v.check(long) || v.check(long+"a") {
		t.Errorf("72 bytes: %v, 73 bytes: %v, want only the first", v.check(long), v.check(long+"a"))
	}
}

// From the test vectors of the reference implementation of Argon2.
func TestArgon2(t *testing.T) {
	v, err := newVerifier("$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc", costliestBcrypt)
	if err != nil || !v.check("password") || v.check("Password") {
		t.Errorf("argon2id: %v, lets in password: %v, Password: %v", err, v.check("password"), v.check("Password"))
	}
}

func FuzzHashes(f *testing.F) {
	for _, seed := range []string{"$1$salt$x", "{SSHA}YWJj", "$6$rounds=1000$a$b", "$y$j75$a$b", "abNANd1rDfiNc", "$apr1$a$b", "$2y$04$abc"} {
		f.Add(seed, "secret")
	}
	f.Fuzz(func(t *testing.T, hash, password string) {
		if len(password) > longestPassword || len(hash) > 200 || strings.Contains(hash, "rounds=") {
			return
		}
		if v, err := newVerifier(hash, costliestBcrypt); err == nil && !v.slow && v.check(password) {
			if other, err := newVerifier(hash, costliestBcrypt); err != nil || !other.check(password) {
				t.Errorf("%q lets in %q, and then not", hash, password)
			}
		}
	})
}

func ExampleBasic() {
	fmt.Println(len(Basic(New(Config{})).Actions), "actions")
	// Output: 2 actions
}
