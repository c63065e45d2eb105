package static

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// byteRange is a contiguous range of bytes in a file.
type span struct{ from, length int64 }

func (s span) contentRange(size int64) string {
	return fmt.Sprintf("bytes %d-%d/%d", s.from, s.from+s.length-1, size)
}

// maxRanges limits the ranges in one request, so that a small request cannot cause a lot of work.
const mostSpans = 16

var (
	errNoRange     = errors.New("invalid byte range")
	errUnsatisfied = errors.New("no requested range overlaps the file")
)

// parseRange parses a Range header for a file of the given size. It returns errInvalidRange if the header should be
// ignored, and errUnsatisfiable if no range overlaps the file.
func parseRange(header string, size int64) ([]span, error) {
	unit, list, ok := strings.Cut(header, "=")
	if !ok || !strings.EqualFold(strings.TrimSpace(unit), "bytes") {
		return nil, errNoRange
	}
	var spans []span
	some := false
	for item := range strings.SplitSeq(list, ",") {
		item = strings.Trim(item, " \t")
		if item == "" {
			continue
		}
		s, within, err := parseSpan(item, size)
		if err != nil {
			return nil, err
		}
		some = true
		if within {
			spans = append(spans, s)
		}
		if len(spans) > mostSpans {
			return nil, errNoRange
		}
	}
	switch {
	case !some:
		return nil, errNoRange
	case len(spans) == 0:
		return nil, errUnsatisfied
	}
	return spans, nil
}

// parseRangeSpec parses one range, such as "0-499", "500-" or "-500".
func parseSpan(item string, size int64) (s span, within bool, err error) {
	first, last, ok := strings.Cut(item, "-")
	if !ok {
		return span{}, false, errNoRange
	}
	if first == "" {
		n, err := digits(last)
		if err != nil {
			return span{}, false, err
		}
		n = min(n, size)
		return span{size - n, n}, n > 0, nil
	}
	from, err := digits(first)
	if err != nil {
		return span{}, false, err
	}
	to := size - 1
	if last != "" {
		if to, err = digits(last); err != nil {
			return span{}, false, err
		}
		if to < from {
			return span{}, false, errNoRange
		}
		to = min(to, size-1)
	}
	return span{from, to - from + 1}, from < size, nil
}

// parseOffset parses an unsigned decimal number. A value that overflows int64 is clamped, because it is beyond the end
// of any file.
func digits(text string) (int64, error) {
	if text == "" || strings.Trim(text, "0123456789") != "" {
		return 0, errNoRange
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 1<<63 - 1, nil
	}
	return n, nil
}

// requestedRanges returns the byte ranges to send and the matching status: 200, 206 or 416.
func (s *serving) ranges() ([]span, int) {
	header, ok := field(s.request, "Range")
	if !ok || s.request.HTTP.Method != http.MethodGet || !s.ifRange() {
		return nil, http.StatusOK
	}
	size := s.file.info.Size()
	spans, err := parseRange(header, size)
	switch {
	case errors.Is(err, errUnsatisfied):
		return nil, http.StatusRequestedRangeNotSatisfiable
	case err != nil:
		return nil, http.StatusOK
	}
	var sum int64
	for _, part := range spans {
		sum += part.length
	}
	if sum > size { // overlapping ranges; sending the whole file is cheaper
		return nil, http.StatusOK
	}
	return spans, http.StatusPartialContent
}

// ifRangeMatches reports whether the If-Range header is absent or matches the current file.
func (s *serving) ifRange() bool {
	condition, ok := field(s.request, "If-Range")
	if !ok {
		return true
	}
	if strings.HasPrefix(condition, `"`) {
		return condition == s.tag
	}
	t, err := http.ParseTime(condition)
	return err == nil && s.file.info.ModTime().Truncate(time.Second).Equal(t)
}

func (s *serving) unsatisfied() {
	head := s.request.Header()
	delete(head, "Content-Type")
	delete(head, "Content-Encoding")
	head["Content-Range"] = []string{fmt.Sprintf("bytes */%d", s.file.info.Size())}
	head["Content-Length"] = []string{"0"}
	s.request.Unfiltered()
}

// sendRanges sends a single range directly, and several as multipart/byteranges.
func (s *serving) sendParts(parts []span) {
	head, size := s.request.Header(), s.file.info.Size()
	if len(parts) == 1 {
		head["Content-Range"] = []string{parts[0].contentRange(size)}
		head["Content-Length"] = []string{strconv.FormatInt(parts[0].length, 10)}
		s.send(parts[0])
		return
	}
	boundary := newBoundary()
	heads := make([]string, len(parts))
	total := int64(len("\r\n--" + boundary + "--\r\n"))
	for i, part := range parts {
		heads[i] = "\r\n--" + boundary + "\r\n"
		if s.kind != "" {
			heads[i] += "Content-Type: " + s.kind + "\r\n"
		}
		heads[i] += "Content-Range: " + part.contentRange(size) + "\r\n\r\n"
		total += int64(len(heads[i])) + part.length
	}
	head["Content-Type"] = []string{"multipart/byteranges; boundary=" + boundary}
	head["Content-Length"] = []string{strconv.FormatInt(total, 10)}
	s.request.Unfiltered()
	for i, part := range parts {
		s.request.WriteString(heads[i]) // a write error only means that the client disconnected
		s.copy(part)
	}
	s.request.WriteString("\r\n--" + boundary + "--\r\n")
}

func newBoundary() string {
	var b [12]byte
	rand.Read(b[:]) // cannot fail
	return hex.EncodeToString(b[:])
}
