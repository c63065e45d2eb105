// Package scgi encodes SCGI requests: a netstring of variables, followed by the request body. Responses use
// the CGI format. The package does not manage connections.
package scgi

import (
	"iter"
	"strconv"
	"strings"
)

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
