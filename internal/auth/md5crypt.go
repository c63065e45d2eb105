package auth

import (
	"crypto/md5"
	"strings"
)

// newMD5CryptVerifier parses MD5-crypt hashes, which use 1000 rounds of MD5: FreeBSD's $1$SALT$HASH, and Apache's
// $apr1$, which differs only in its prefix.
func newMD5CryptVerifier(magic, text string) (passwordVerifier, error) {
	salt, want, ok := strings.Cut(text, "$")
	if !ok || len(want) != 22 {
		return passwordVerifier{}, errMalformedHash
	}
	salt = salt[:min(len(salt), 8)]
	return passwordVerifier{
		kind:  "md5",
		check: func(password string) bool { return constantTimeEqual(md5CryptHash(password, salt, magic), want) },
	}, nil
}

func md5CryptHash(password, salt, magic string) string {
	inner := md5.Sum([]byte(password + salt + password))
	first := []byte(password + magic + salt)
	for n := len(password); n > 0; n -= len(inner) {
		first = append(first, inner[:min(n, len(inner))]...)
	}

	for n := len(password); n > 0; n >>= 1 {
		if n&1 == 1 {
			first = append(first, 0)
		} else {
			first = append(first, password[0])
		}
	}

	sum := md5.Sum(first)
	for round := range 1000 {
		text := make([]byte, 0, 2*len(password)+len(salt)+len(sum))
		before, after := []byte(password), sum[:]
		if round%2 == 0 {
			before, after = after, before
		}

		text = append(text, before...)
		if round%3 != 0 {
			text = append(text, salt...)
		}

		if round%7 != 0 {
			text = append(text, password...)
		}
		sum = md5.Sum(append(text, after...))
	}

	var out []byte
	digits := func(n uint32, count int) {
		for range count {
			out = append(out, itoa64[n&0x3f])
			n >>= 6
		}
	}

	for i := range 5 {
		last := i + 12
		if i == 4 {
			last = 5
		}
		digits(uint32(sum[i])<<16|uint32(sum[i+6])<<8|uint32(sum[last]), 4)
	}
	digits(uint32(sum[11]), 2)
	return string(out)
}
