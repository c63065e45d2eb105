package relay

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/textproto"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/router"
)

// ReadCGIHeader parses the headers of a CGI response (RFC 3875, section 6). The status comes from the Status header or
// an HTTP status line. Without either it is 302 if there is a Location header, and 200 otherwise.
func ReadCGIHeader(in *bufio.Reader) (status int, phrase string, head http.Header, err error) {
	if first, _ := in.Peek(len("HTTP/")); string(first) == "HTTP/" {
		line, err := in.ReadSlice('\n') // the script wrote its own status line
		if err != nil {
			return 0, "", nil, errScriptHead
		}
		_, text, _ := strings.Cut(strings.TrimRight(string(line), "\r\n"), " ")
		if strings.Contains(text, "\r") { // a bare CR is rejected here as it is in headers
			return 0, "", nil, errScriptHead
		}
		if status, phrase, err = router.ParseStatus(text); err != nil {
			return 0, "", nil, err
		}
	}
	lines, err := textproto.NewReader(in).ReadMIMEHeader()
	if err != nil {
		return 0, "", nil, fmt.Errorf("%w: %w", errScriptHead, err)
	}
	head = http.Header(lines)
	if text := head.Get("Status"); text != "" {
		if status, phrase, err = router.ParseStatus(text); err != nil {
			return 0, "", nil, err
		}
	}
	delete(head, "Status")
	if status == 0 {
		status = http.StatusOK
		if head.Get("Location") != "" {
			status = http.StatusFound
		}
	}
	return status, phrase, head, nil
}

var errScriptHead = errors.New("response does not start with valid CGI headers")

// contentLength returns the value of the Content-Length header and normalizes the header. If it is missing or invalid,
// contentLength removes it and returns -1.
func contentLength(head http.Header) int64 {
	n, err := strconv.ParseInt(head.Get("Content-Length"), 10, 64)
	if err != nil || n < 0 {
		delete(head, "Content-Length")
		return -1
	}
	head["Content-Length"] = []string{strconv.FormatInt(n, 10)} // a single value, without a sign
	return n
}

// CGIResponse streams a CGI response to the client. The body ends after Content-Length bytes, or at EOF if there is no
// such header.
func CGIResponse(r *router.Request, status int, phrase string, head http.Header, rest io.Reader) error {
	length := contentLength(head)
	if length >= 0 {
		rest = &exactly{r: rest, left: length}
	}
	return Response(r, status, phrase, head, rest, length)
}

// fixedLengthReader reads exactly a given number of bytes, and returns io.ErrUnexpectedEOF if the source ends early.
type exactly struct {
	r    io.Reader
	left int64
}

func (e *exactly) Read(p []byte) (int, error) {
	if e.left == 0 {
		return 0, io.EOF
	}
	n, err := e.r.Read(p[:min(int64(len(p)), e.left)])
	e.left -= int64(n)
	if errors.Is(err, io.EOF) && e.left > 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
