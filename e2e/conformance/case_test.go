package conformance

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// testCase is a parsed .case file: a configuration, files, requests and expected results.
type testCase struct {
	name     string
	keys     map[string]string
	ini      string
	files    []caseFile
	requests []*caseRequest
	after    []expectation
}

type caseFile struct {
	path, link string
	data       []byte
	mode       os.FileMode
}

type caseRequest struct {
	wait   time.Duration
	repeat int
	parts  []requestPart // the bytes to send, with optional pauses
	checks []expectation
}

type requestPart struct {
	data  string
	pause time.Duration
}

// expectation is one line of an expect or after section. The value is unquoted.
type expectation struct{ kind, key, value string }

func readCase(path string) (*testCase, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	s := &testCase{name: strings.TrimSuffix(filepath.Base(path), ".case"), keys: map[string]string{}}
	sections := strings.Split("\n"+string(text), "\n--- ")
	for line := range strings.Lines(sections[0]) {
		if key, value, ok := strings.Cut(line, ":"); ok {
			s.keys[key] = strings.TrimSpace(value)
		}
	}

	for _, section := range sections[1:] {
		head, body, _ := strings.Cut(section, "\n")
		if err := s.parseSection(strings.Fields(head), strings.TrimRight(body, "\n")); err != nil {
			return nil, fmt.Errorf("%s: %s: %w", path, head, err)
		}
	}
	return s, nil
}

// parseSection adds a section to the case, given the words of its header line and its body.
func (c *testCase) parseSection(words []string, body string) (err error) {
	options := map[string]string{}
	for _, word := range words[1:] {
		if key, value, ok := strings.Cut(word, "="); ok {
			options[key] = value
		}
	}

	switch words[0] {
	case "ini":
		c.ini = body + "\n"
	case "link":
		c.files = append(c.files, caseFile{path: words[1], link: options["to"]})
	case "file":
		f := caseFile{path: words[1], mode: 0o644}
		if mode, ok := options["mode"]; ok {
			n, err := strconv.ParseUint(mode, 8, 32)
			if err != nil {
				return err
			}
			f.mode = os.FileMode(n)
		}
		f.data, err = fileData(body, options)
		c.files = append(c.files, f)
	case "request":
		r := &caseRequest{repeat: 1}
		if n, ok := options["repeat"]; ok {
			if r.repeat, err = strconv.Atoi(n); err != nil {
				return err
			}
		}
		if wait, ok := options["wait"]; ok {
			if r.wait, err = time.ParseDuration(wait); err != nil {
				return err
			}
		}
		r.parts, err = parseRequestParts(body)
		c.requests = append(c.requests, r)
	case "expect":
		c.requests[len(c.requests)-1].checks, err = parseExpectations(body)
	case "after":
		c.after, err = parseExpectations(body)
	default:
		err = fmt.Errorf("unknown section")
	}
	return err
}

func fileData(body string, options map[string]string) ([]byte, error) {
	switch encoding := options["encoding"]; encoding {
	case "":
		if options["newline"] != "no" {
			body += "\n"
		}
		return []byte(body), nil
	case "base64": // for compressed files, whose size would otherwise depend on the Go release
		return base64.StdEncoding.DecodeString(body)
	case "repeat":
		text, err := strconv.Unquote(body)
		if err != nil {
			return nil, err
		}
		n, err := strconv.Atoi(options["count"])
		return bytes.Repeat([]byte(text), n), err
	default:
		return nil, fmt.Errorf("unknown encoding %q", encoding)
	}
}

// parseRequestParts converts the body of a request section to the bytes to send.
func parseRequestParts(body string) (parts []requestPart, err error) {
	if !strings.HasPrefix(body, `"`) {
		head, rest, _ := strings.Cut(body, "\n\n")
		return []requestPart{{data: strings.ReplaceAll(head, "\n", "\r\n") + "\r\n\r\n" + rest}}, nil
	}

	for line := range strings.SplitSeq(body, "\n") {
		if pause, ok := strings.CutPrefix(line, "pause "); ok {
			d, err := time.ParseDuration(pause)
			if err != nil {
				return nil, err
			}
			parts = append(parts, requestPart{pause: d})
			continue
		}

		times := 1
		if at := strings.LastIndex(line, `" x`); at > 0 {
			if times, err = strconv.Atoi(line[at+len(`" x`):]); err != nil {
				return nil, err
			}
			line = line[:at+1]
		}

		text, err := strconv.Unquote(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", line, err)
		}
		parts = append(parts, requestPart{data: strings.Repeat(text, times)})
	}
	return parts, nil
}

var expectationLine = regexp.MustCompile(`^(status|header~?|noheader|ignore|body~?|bodylen|bodysha256|gunzip|raw|log~?|nolog|file~?|nofile)(?: ([^ :]+))?(?:: ?(.*))?$`)

func parseExpectations(body string) (checks []expectation, err error) {
	for line := range strings.SplitSeq(body, "\n") {
		if line == "" {
			continue
		}
		m := expectationLine.FindStringSubmatch(line)
		if m == nil {
			return nil, fmt.Errorf("unknown expectation %q", line)
		}

		c := expectation{m[1], m[2], m[3]}
		if strings.HasPrefix(c.value, `"`) {
			if c.value, err = strconv.Unquote(c.value); err != nil {
				return nil, fmt.Errorf("%s: %w", line, err)
			}
		}
		checks = append(checks, c)
	}
	return checks, nil
}
