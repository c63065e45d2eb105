// Package scgi is the wire format of SCGI: the variables as a netstring, then the request's body. The answer
// is that of a CGI script. It knows nothing of connections.
package scgi

import (
	"bytes"
	"errors"
	"iter"
	"strconv"
	"strings"
)

// ErrMalformed says that the bytes are no SCGI request.
var ErrMalformed = errors.New("scgi: malformed request")

// AppendRequest appends the head of a request to dst. length is that of the body, in bytes. Bytes of zero
// cannot be told in SCGI and are left out.
func AppendRequest(dst []byte, length int64, vars iter.Seq2[string, string]) []byte {
	var block []byte
	add := func(name, value string) {
		block = append(append(block, strings.ReplaceAll(name, "\x00", "")...), 0)
		block = append(append(block, strings.ReplaceAll(value, "\x00", "")...), 0)
	}
	add("CONTENT_LENGTH", strconv.FormatInt(length, 10)) // first, by the specification
	add("SCGI", "1")
	for name, value := range vars {
		if name != "CONTENT_LENGTH" && name != "SCGI" && name != "" {
			add(name, value)
		}
	}
	dst = strconv.AppendInt(dst, int64(len(block)), 10)
	dst = append(dst, ':')
	dst = append(dst, block...)
	return append(dst, ',')
}

// ParseRequest takes the head of a request apart, calls add for each variable, and gives what follows it.
func ParseRequest(b []byte, add func(name, value string)) (body []byte, err error) {
	digits, rest, ok := bytes.Cut(b, []byte(":"))
	n, err := strconv.ParseUint(string(digits), 10, 31)
	if !ok || err != nil || uint64(len(rest)) < n+1 || rest[n] != ',' {
		return nil, ErrMalformed
	}
	block := rest[:n]
	for len(block) > 0 {
		name, after, named := bytes.Cut(block, []byte{0})
		value, after, valued := bytes.Cut(after, []byte{0})
		if !named || !valued || len(name) == 0 {
			return nil, ErrMalformed
		}
		add(string(name), string(value))
		block = after
	}
	return rest[n+1:], nil
}
