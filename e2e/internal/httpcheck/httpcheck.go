// Package httpcheck sends HTTP requests to nodes, and counts and checks the responses.
package httpcheck

import (
	"bufio"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// RawStatuses sends text from 127.0.0.2, and returns the statuses of at most count responses.
func RawStatuses(t *testing.T, addr, text string, count int) (statuses []int) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn, err := dialer.Dial("tcp", addr)
	if err != nil {
		t.Error(err)
		return nil
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	go io.WriteString(conn, text) // ends when either side closes the connection

	responses := bufio.NewReader(conn)
	for range count {
		resp, err := http.ReadResponse(responses, nil)
		if err != nil {
			break
		}
		io.Copy(io.Discard, resp.Body)
		statuses = append(statuses, resp.StatusCode)
	}
	return statuses
}

// GetStatus sends one GET request on a new connection and returns the status code, or 0 if the request failed.
func GetStatus(addr string) int {
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + addr + "/")
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// LimitHeaders returns Retry-After and the rate limit headers of a response.
func LimitHeaders(h http.Header) map[string]string {
	found := map[string]string{}
	for name, values := range h {
		if name == "Retry-After" || strings.Contains(name, "Ratelimit") {
			found[name] = strings.Join(values, ", ")
		}
	}
	return found
}

// StatusCounts is the number of responses by status code.
type StatusCounts map[int]int

// ExpectStatuses sends as many requests as want counts, and compares their statuses with want.
func ExpectStatuses(t *testing.T, what string, want StatusCounts, send func(i int) *http.Response) {
	t.Helper()
	total := 0
	for _, n := range want {
		total += n
	}
	if got := CountStatuses(total, send); !maps.Equal(got, want) {
		t.Errorf("%s: responses by status %v, want %v", what, got, want)
	}
}

// CountStatuses sends total requests, 16 at a time.
func CountStatuses(total int, send func(i int) *http.Response) StatusCounts {
	const senders = 16
	got := StatusCounts{}
	var mu sync.Mutex
	var wg sync.WaitGroup

	for first := range senders {
		wg.Go(func() {
			for i := first; i < total; i += senders {
				status := send(i).StatusCode
				mu.Lock()
				got[status]++
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	return got
}

// OpenResponse sends a GET request on a new connection, with pairs of header names and values, and checks the status.
// The body is closed at the end of the test.
func OpenResponse(t *testing.T, url string, status int, header ...string) *http.Response {
	t.Helper()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil) // the URL is valid
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })

	if resp.StatusCode != status {
		t.Fatalf("GET %s: %s, want %d", url, resp.Status, status)
	}
	return resp
}

// ScrapeTotals returns the counters among the metrics at addr, by name and labels.
func ScrapeTotals(t *testing.T, addr string) map[string]float64 {
	t.Helper()
	text, err := io.ReadAll(OpenResponse(t, "http://"+addr+"/metrics", 200).Body)
	if err != nil {
		t.Fatal(err)
	}

	totals := map[string]float64{}
	for _, m := range regexp.MustCompile(`(?m)^(\w+_(?:total|count)(?:\{.*\})?) (\S+)$`).FindAllStringSubmatch(string(text), -1) {
		totals[m[1]], _ = strconv.ParseFloat(m[2], 64) // other tests check the format
	}
	return totals
}
