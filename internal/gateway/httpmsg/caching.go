package httpmsg

import (
	"iter"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// listElement matches an element of a comma-separated header. Commas in a quoted argument separate no elements.
var listElement = regexp.MustCompile(`(?:"(?:[^"\\]|\\.)*"|[^,])+`)

// elements iterates over the names, in lower case, and the arguments of the elements of a comma-separated header.
func elements(lines []string) iter.Seq2[string, string] {
	return func(yield func(name, argument string) bool) {
		for _, element := range listElement.FindAllString(strings.Join(lines, ","), -1) {
			name, argument, _ := strings.Cut(element, "=")
			name = strings.ToLower(strings.TrimSpace(name))
			if name != "" && !yield(name, strings.Trim(argument, "\" \t")) {
				return
			}
		}
	}
}

// ListElements returns the elements of a comma-separated header, in lower case and without their arguments.
func ListElements(lines []string) (names []string) {
	for name := range elements(lines) {
		names = append(names, name)
	}
	return names
}

// ForbidsStoring returns the part of a response header that keeps every shared cache from storing the response, or "".
func ForbidsStoring(header http.Header) string {
	control := ListElements(header["Cache-Control"])
	for _, directive := range []string{"private", "no-store"} {
		if slices.Contains(control, directive) {
			return "Cache-Control: " + directive
		}
	}

	if len(header["Set-Cookie"]) > 0 {
		return "Set-Cookie"
	}
	return ""
}

// RemainingAge returns for how long a shared cache may still serve a response, according to s-maxage or max-age, and Age
// (RFC 9111, section 4.2). limited is false if the response has neither directive. An invalid argument counts as 0.
func RemainingAge(header http.Header) (remaining time.Duration, limited bool) {
	for _, directive := range []string{"s-maxage", "max-age"} {
		for name, argument := range elements(header["Cache-Control"]) {
			if name == directive {
				return max(parseSeconds(argument)-parseSeconds(header.Get("Age")), 0), true
			}
		}
	}
	return 0, false
}

func parseSeconds(text string) time.Duration {
	seconds, _ := strconv.ParseUint(text, 10, 64) // 0 if it is invalid, and the maximum if it is too large
	return time.Duration(min(seconds, math.MaxInt32)) * time.Second
}
