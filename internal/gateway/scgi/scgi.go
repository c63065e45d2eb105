// Package scgi encodes and decodes SCGI requests: a netstring of variables, followed by the request body. Responses use
// the CGI format. The package does not manage connections.
package scgi

import (
	"bytes"
	"errors"
	"iter"
	"strconv"
	"strings"
)

// ErrMalformed is returned for data that is not a valid SCGI request.
var ErrMalformed = errors.New("scgi: malformed request")

// AppendRequest appends the headers of a request to dst. length is the size of the body in bytes. NUL bytes cannot be
// encoded in SCGI and are dropped.
func AppendRequest(dst []byte, length int64, vars iter.Seq2[string, string]) []byte {
	var block []byte
	add := func(name, value string) {
		block = append(block, strings.ReplaceAll(name, "\x00", "")...)
		block = append(block, 0)
		block = append(block, strings.ReplaceAll(value, "\x00", "")...)
		block = append(block, 0)
	}

	add("CONTENT_LENGTH", strconv.FormatInt(length, 10)) // the specification requires this to be first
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

// ParseRequest decodes the headers of a request and calls add for each variable. It returns the bytes after the
// headers.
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
