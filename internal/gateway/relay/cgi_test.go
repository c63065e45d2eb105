package relay

import (
	"bufio"
	"strconv"
	"strings"
	"testing"
)

func FuzzReadCGIHeader(f *testing.F) {
	f.Add("Status: 404 Not Found\nLocation: x\n\nbody")
	f.Add("HTTP/1.1 200 OK\r\n\r\n")
	f.Add("HTTP/1.1 200 O\rK\n\n") // some parsers treat a bare CR as a line break
	f.Add("Content-Length: -1\n\n")
	f.Add("Content-Length: +5\nContent-Length: 7\n\n")

	f.Fuzz(func(t *testing.T, text string) {
		status, phrase, header, err := ReadCGIHeader(bufio.NewReader(strings.NewReader(text)))
		if err != nil {
			return
		}
		if status < 200 || status > 999 || phrase != "" && strings.ContainsAny(phrase, "\r\n") || header["Status"] != nil {
			t.Errorf("ReadCGIHeader(%q) = %d %q %v", text, status, phrase, header)
		}

		for _, lines := range header {
			for _, line := range lines {
				if strings.ContainsAny(line, "\r\n") {
					t.Errorf("ReadCGIHeader(%q) returned a header with a line break: %q", text, line)
				}
			}
		}

		if n := contentLength(header); len(header["Content-Length"]) > 1 || n >= 0 && header.Get("Content-Length") != strconv.FormatInt(n, 10) {
			t.Errorf("ReadCGIHeader(%q) left Content-Length %q", text, header["Content-Length"])
		}
	})
}
