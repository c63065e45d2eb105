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

// readCGIHead reads the head of a script's answer (RFC 3875, 6): Status gives the status, Location alone makes
// it 302.
func ReadCGIHeader(in *bufio.Reader) (status int, phrase string, head http.Header, err error) {
	if first, _ := in.Peek(len("HTTP/")); string(first) == "HTTP/" {
		line, err := in.ReadSlice('\n') // a script that writes its own status line
		if err != nil {
			return 0, "", nil, errScriptHead
		}
		_, text, _ := strings.Cut(strings.TrimRight(string(line), "\r\n"), " ")
		if strings.Contains(text, "\r") { // refused, as it is in the headers below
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

var errScriptHead = errors.New("the answer does not begin with headers")

// contentLength is what the head says of the body; -1 when it says nothing, or nonsense.
func contentLength(head http.Header) int64 {
	n, err := strconv.ParseInt(head.Get("Content-Length"), 10, 64)
	if err != nil || n < 0 {
		delete(head, "Content-Length")
		return -1
	}
	head["Content-Length"] = []string{strconv.FormatInt(n, 10)} // one, without a sign
	return n
}

// relayScript relays the answer of a script, whose end is the end of rest, or its Content-Length.
func CGIResponse(r *router.Request, status int, phrase string, head http.Header, rest io.Reader) error {
	length := contentLength(head)
	if length >= 0 {
		rest = &exactly{r: rest, left: length}
	}
	return Response(r, status, phrase, head, rest, length)
}

// exactly reads as much as was promised; less is an error.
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
