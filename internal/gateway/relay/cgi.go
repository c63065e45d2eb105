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
func ReadCGIHeader(in *bufio.Reader) (status int, phrase string, header http.Header, err error) {
	if first, _ := in.Peek(len("HTTP/")); string(first) == "HTTP/" {
		line, err := in.ReadSlice('\n') // the script wrote its own status line
		if err != nil {
			return 0, "", nil, errBadCGIHeader
		}
		_, text, _ := strings.Cut(strings.TrimRight(string(line), "\r\n"), " ")
		if strings.Contains(text, "\r") { // a bare CR is rejected here as it is in headers
			return 0, "", nil, errBadCGIHeader
		}
		if status, phrase, err = router.ParseStatus(text); err != nil {
			return 0, "", nil, err
		}
	}

	lines, err := textproto.NewReader(in).ReadMIMEHeader()
	if err != nil {
		return 0, "", nil, fmt.Errorf("%w: %w", errBadCGIHeader, err)
	}

	header = http.Header(lines)
	if text := header.Get("Status"); text != "" {
		if status, phrase, err = router.ParseStatus(text); err != nil {
			return 0, "", nil, err
		}
	}

	delete(header, "Status")
	if status == 0 {
		status = http.StatusOK
		if header.Get("Location") != "" {
			status = http.StatusFound
		}
	}
	return status, phrase, header, nil
}

var errBadCGIHeader = errors.New("response does not start with valid CGI headers")

// contentLength returns the value of the Content-Length header and normalizes the header. If it is missing or invalid,
// contentLength removes it and returns -1.
func contentLength(header http.Header) int64 {
	n, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	if err != nil || n < 0 {
		delete(header, "Content-Length")
		return -1
	}
	header["Content-Length"] = []string{strconv.FormatInt(n, 10)} // a single value, without a sign
	return n
}

// CGIResponse streams a CGI response to the client. The body ends after Content-Length bytes, or at EOF if there is no
// such header.
func CGIResponse(r *router.Request, status int, phrase string, header http.Header, body io.Reader, from Upstream) error {
	length := contentLength(header)
	if length >= 0 {
		body = &fixedLengthReader{r: body, left: length}
	}
	return Response(r, status, phrase, header, body, length, from)
}

// fixedLengthReader reads exactly a given number of bytes, and returns io.ErrUnexpectedEOF if the source ends early.
type fixedLengthReader struct {
	r    io.Reader
	left int64
}

func (r *fixedLengthReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	n, err := r.r.Read(p[:min(int64(len(p)), r.left)])
	r.left -= int64(n)
	if errors.Is(err, io.EOF) && r.left > 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
