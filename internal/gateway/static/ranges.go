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
type byteRange struct{ from, length int64 }

func (r byteRange) contentRange(size int64) string {
	return fmt.Sprintf("bytes %d-%d/%d", r.from, r.from+r.length-1, size)
}

// maxRanges limits the ranges in one request, so that a small request cannot cause a lot of work.
const maxRanges = 16

var (
	errInvalidRange  = errors.New("invalid byte range")
	errUnsatisfiable = errors.New("no requested range overlaps the file")
)

// parseRange parses a Range header for a file of the given size. It returns errInvalidRange if the header should be
// ignored, and errUnsatisfiable if no range overlaps the file.
func parseRange(header string, size int64) ([]byteRange, error) {
	unit, list, ok := strings.Cut(header, "=")
	if !ok || !strings.EqualFold(strings.TrimSpace(unit), "bytes") {
		return nil, errInvalidRange
	}

	var spans []byteRange
	some := false
	for item := range strings.SplitSeq(list, ",") {
		item = strings.Trim(item, " \t")
		if item == "" {
			continue
		}

		r, within, err := parseRangeSpec(item, size)
		if err != nil {
			return nil, err
		}

		some = true
		if within {
			spans = append(spans, r)
		}

		if len(spans) > maxRanges {
			return nil, errInvalidRange
		}
	}

	switch {
	case !some:
		return nil, errInvalidRange
	case len(spans) == 0:
		return nil, errUnsatisfiable
	}
	return spans, nil
}

// parseRangeSpec parses one range, such as "0-499", "500-" or "-500".
func parseRangeSpec(item string, size int64) (r byteRange, within bool, err error) {
	first, last, ok := strings.Cut(item, "-")
	if !ok {
		return byteRange{}, false, errInvalidRange
	}

	if first == "" {
		n, err := parseOffset(last)
		if err != nil {
			return byteRange{}, false, err
		}
		n = min(n, size)
		return byteRange{size - n, n}, n > 0, nil
	}

	from, err := parseOffset(first)
	if err != nil {
		return byteRange{}, false, err
	}

	to := size - 1
	if last != "" {
		if to, err = parseOffset(last); err != nil {
			return byteRange{}, false, err
		}
		if to < from {
			return byteRange{}, false, errInvalidRange
		}
		to = min(to, size-1)
	}
	return byteRange{from, to - from + 1}, from < size, nil
}

// parseOffset parses an unsigned decimal number. A value that overflows int64 is clamped, because it is beyond the end
// of any file.
func parseOffset(text string) (int64, error) {
	if text == "" || strings.Trim(text, "0123456789") != "" {
		return 0, errInvalidRange
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 1<<63 - 1, nil
	}
	return n, nil
}

// requestedRanges returns the byte ranges to send and the matching status: 200, 206 or 416.
func (f *fileResponse) requestedRanges() ([]byteRange, int) {
	header, ok := requestHeader(f.request, "Range")
	if !ok || f.request.HTTP.Method != http.MethodGet || !f.ifRangeMatches() {
		return nil, http.StatusOK
	}

	size := f.file.info.Size()
	spans, err := parseRange(header, size)
	switch {
	case errors.Is(err, errUnsatisfiable):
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
func (f *fileResponse) ifRangeMatches() bool {
	condition, ok := requestHeader(f.request, "If-Range")
	if !ok {
		return true
	}
	if strings.HasPrefix(condition, `"`) {
		return condition == f.etag
	}
	if f.mayBeCompressed() {
		return false // a date does not show whether the client has a part of the compressed body
	}

	t, err := http.ParseTime(condition)
	return err == nil && f.file.info.ModTime().Truncate(time.Second).Equal(t)
}

func (f *fileResponse) setUnsatisfiable() {
	header := f.request.Header()
	delete(header, "Content-Type")
	delete(header, "Content-Encoding")
	header["Content-Range"] = []string{fmt.Sprintf("bytes */%d", f.file.info.Size())}
	header["Content-Length"] = []string{"0"}
	f.bypassFilters()
}

// sendRanges sends a single range directly, and several as multipart/byteranges.
func (f *fileResponse) sendRanges(parts []byteRange) {
	header := f.request.Header()
	size := f.file.info.Size()
	if len(parts) == 1 {
		header["Content-Range"] = []string{parts[0].contentRange(size)}
		header["Content-Length"] = []string{strconv.FormatInt(parts[0].length, 10)}
		f.bypassFilters()
		f.copy(parts[0])
		return
	}

	boundary := newBoundary()
	partHeaders := make([]string, len(parts))
	total := int64(len("\r\n--" + boundary + "--\r\n"))
	for i, part := range parts {
		partHeaders[i] = "\r\n--" + boundary + "\r\n"
		if f.contentType != "" {
			partHeaders[i] += "Content-Type: " + f.contentType + "\r\n"
		}
		partHeaders[i] += "Content-Range: " + part.contentRange(size) + "\r\n\r\n"
		total += int64(len(partHeaders[i])) + part.length
	}

	header["Content-Type"] = []string{"multipart/byteranges; boundary=" + boundary}
	header["Content-Length"] = []string{strconv.FormatInt(total, 10)}
	f.bypassFilters()
	for i, part := range parts {
		f.request.WriteString(partHeaders[i]) // a write error only means that the client disconnected
		f.copy(part)
	}
	f.request.WriteString("\r\n--" + boundary + "--\r\n")
}

func newBoundary() string {
	var b [12]byte
	rand.Read(b[:]) // cannot fail
	return hex.EncodeToString(b[:])
}
