//go:build integration

package overload

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

const (
	gatePlaces   = 128 // requests of one directory that may wait in a call
	totalPlaces  = 512 // the same for all directories, apart from two for each
	otherThreads = 50  // of a node
)

// volumeNode is a node in 256 MiB with a volume. Its route /ping needs no file.
type volumeNode struct {
	*harness.Node
	t    *testing.T
	addr string
}

// startVolumeNode starts a node with the given options, in which VOLUME stands for the mount point.
func startVolumeNode(t *testing.T, v *volume.Volume, options string) *volumeNode {
	t.Helper()
	group := cgroup.New(t, 256<<20)
	options = strings.ReplaceAll(options, "VOLUME", v.Dir)
	addr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, "[cohort]\nhttp-socket = "+addr+"\ndisable-logging = true\nroute = ^/ping$ return:200\n"+options+"\n", nil)
	c.Nodes[0].HTTP = "" // the option would replace the listeners of the file
	c.Nodes[0].Wrapper = append(group.Wrapper(), "env", "-u", "GOGC")
	c.StartAll()
	t.Cleanup(v.Resume)
	t.Cleanup(func() { group.ExpectNoOOMKill(t) })
	c.WaitReady()

	n := &volumeNode{c.Nodes[0], t, addr}
	harness.WaitUntil(t, "the node serves", func() bool { return n.get(t.Context(), "/ping") == http.StatusOK })
	return n
}

// get returns the status of a request with a valid password on a new connection, or 0 after an error.
func (n *volumeNode) get(ctx context.Context, path string) int {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.addr+path, nil) // the URL is valid
	request.SetBasicAuth("user", "secret")
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return 0
	}
	return response.StatusCode
}

func (n *volumeNode) expect(path string, want int) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), 20*time.Second)
	defer cancel()
	if got := n.get(ctx, path); got != want {
		n.t.Fatalf("%s: status %d, want %d", path, got, want)
	}
}

func (n *volumeNode) expectThreads(limit int) {
	n.t.Helper()
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Cmd.Process.Pid)) // an error fails below
	threads, err := strconv.Atoi(harness.ProcStatusField(status, "Threads"))
	if err != nil || threads > limit {
		n.t.Errorf("%d threads (%v), want at most %d", threads, err, limit)
	}
}

// getAll starts concurrent requests, and returns the channel of their statuses. The paths can contain the client's NUMBER.
func (n *volumeNode) getAll(clients int, paths ...string) <-chan int {
	statuses := make(chan int, clients)
	for i := range clients {
		path := strings.ReplaceAll(paths[i%len(paths)], "NUMBER", strconv.Itoa(i))
		go func() { statuses <- n.get(n.t.Context(), path) }()
	}
	return statuses
}

// countStatuses receives n statuses, and counts each.
func countStatuses(t *testing.T, statuses <-chan int, n int) map[int]int {
	t.Helper()
	counts := map[int]int{}
	for range n {
		select {
		case status := <-statuses:
			counts[status]++
		case <-time.After(time.Minute):
			t.Fatalf("only the responses %v have arrived, want %d", counts, n)
		}
	}
	return counts
}

func expectStatuses(t *testing.T, statuses <-chan int, n, want int) {
	t.Helper()
	if got := countStatuses(t, statuses, n); !maps.Equal(got, map[int]int{want: n}) {
		t.Errorf("statuses %v, want only %d", got, want)
	}
}

func TestHungVolumeRefusesExcessRequestsAndRecovers(t *testing.T) {
	t.Parallel()
	const clients = 300
	const otherwise = "\nroute-run = return:299"
	for name, tt := range map[string]struct {
		options, path string
		want          int
	}{
		"static":      {"static-map = /=VOLUME", "/file", 200},
		"docroot":     {"check-static-docroot = true\nroute-run = addvar:DOCUMENT_ROOT=VOLUME/${QUERY_STRING}", "/file?NUMBER", 404},
		"static-next": {"route-run = static-next:VOLUME${PATH_INFO}" + otherwise, "/NUMBER/file", 299},
		"file-next":   {"route-run = file-next:filename=VOLUME/file" + otherwise, "/", 200},
		"listing":     {"route-run = xmldir:VOLUME", "/", 200},
		"chdir":       {"route-run = chdir:VOLUME" + otherwise, "/", 299},
		"condition":   {"route-if = isfile:VOLUME${PATH_INFO} return:403" + otherwise, "/file", 403},
		"negated":     {"route-if-not = exists:VOLUME/file return:403" + otherwise, "/", 299},
		"xattr":       {"route-run = addvar:F=VOLUME/file\nroute-if = empty:${xattr[F:user.a]} return:403" + otherwise, "/", 403},
		"cgi":         {"route-run = setmodifier1:9\ncgi = VOLUME", "/missing", 404},
		"cgi action":  {"route-run = cgi:VOLUME/missing", "/", 404},
		"webdav":      {"route-run = setmodifier1:35\nwebdav-mount = /=VOLUME", "/file", 200},
		"password":    {"route-run = basicauth:realm,VOLUME/passwords" + otherwise, "/", 299},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := volume.Mount(t, volume.Killable)
			hash := sha1.Sum([]byte("secret"))
			harness.WriteFile(t, v.Backing+"/passwords", "user:{SHA}"+base64.StdEncoding.EncodeToString(hash[:]))
			harness.WriteFile(t, v.Backing+"/file", "text")
			n := startVolumeNode(t, v, tt.options)
			n.expect(tt.path, tt.want)

			v.Hang()
			statuses := n.getAll(clients, tt.path)
			expectStatuses(t, statuses, clients-gatePlaces, http.StatusServiceUnavailable)
			n.expectThreads(gatePlaces + otherThreads)
			n.expect("/ping", http.StatusOK)

			logged := 0
			for line := range strings.Lines(n.Log.String()) {
				if strings.Contains(line, "not responding") && strings.Contains(line, v.Dir) {
					logged++
				}
			}
			if logged == 0 || logged > 30 {
				t.Errorf("%d log lines name the path, want a few", logged)
			}

			v.Resume()
			expectStatuses(t, statuses, gatePlaces, tt.want)
			n.expect(tt.path, tt.want)
		})
	}
}

func TestHungVolumeWithManyDirectoriesLeavesLocalFilesWorking(t *testing.T) {
	t.Parallel()
	const dirs, clients = 12, 1500
	v := volume.Mount(t, volume.Killable)
	local := t.TempDir()
	harness.WriteFile(t, local+"/file", "text")
	options := "static-map = /local=" + local
	var paths []string
	for i := range dirs {
		options += fmt.Sprintf("\nstatic-map = /%d=VOLUME/%[1]d", i)
		paths = append(paths, fmt.Sprintf("/%d/file", i))
	}
	n := startVolumeNode(t, v, options)

	v.Hang()
	const waiting = totalPlaces + 2*dirs
	expectStatuses(t, n.getAll(clients, paths...), clients-waiting, http.StatusServiceUnavailable)
	for range 20 {
		expectStatuses(t, n.getAll(200, paths...), 200, http.StatusServiceUnavailable)
	}

	n.expectThreads(waiting + otherThreads)
	n.expect("/ping", http.StatusOK)
	n.expect("/local/file", http.StatusOK)
}

// The kernel still answers lookups from its cache when the volume begins to hang, so requests get as far as execve.
func TestVolumeThatHangsWhileScriptsStartLeavesOtherRoutesWorking(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Killable)
	if err := os.WriteFile(v.Backing+"/script", []byte("#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	n := startVolumeNode(t, v, "route-run = setmodifier1:9\ncgi = VOLUME")
	n.expect("/script", http.StatusOK)

	v.SetDelay(50 * time.Millisecond)
	for range 8 {
		go func() {
			for t.Context().Err() == nil {
				n.get(t.Context(), "/script")
			}
		}()
		time.Sleep(70 * time.Millisecond)
	}
	v.Hang()

	for range 20 { // enough garbage for a collection
		expectStatuses(t, n.getAll(100, "/ping"), 100, http.StatusOK)
	}
	v.Resume()
	n.expect("/script", http.StatusOK)
}

// beginTransfer sends the start of a request on a connection with a small receive buffer.
func (n *volumeNode) beginTransfer(request string) net.Conn {
	n.t.Helper()
	conn, err := net.Dial("tcp", n.addr)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { conn.Close() })

	conn.(*net.TCPConn).SetReadBuffer(64 << 10)
	conn.SetDeadline(time.Now().Add(90 * time.Second))
	io.WriteString(conn, request) // an error also fails the next read
	return conn
}

func TestTransfersHoldNoPlaceAndOutlastHungVolume(t *testing.T) {
	t.Parallel()
	const clients, size = 220, 1 << 20
	const share = "route-run = setmodifier1:35\nwebdav-mount = /=VOLUME"
	for name, tt := range map[string]struct {
		options string
		upload  bool
	}{
		"static download": {"static-map = /=VOLUME", false},
		"webdav download": {share, false},
		"webdav upload":   {share, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := volume.Mount(t, volume.Unkillable)
			harness.WriteFile(t, v.Backing+"/large", strings.Repeat("x", size))
			n := startVolumeNode(t, v, tt.options)

			var finish []func() error
			for i := range clients {
				if tt.upload {
					finish = append(finish, n.beginUpload(fmt.Sprint("/upload", i)))
				} else {
					finish = append(finish, n.beginDownload("/large", size))
				}
			}
			n.expect("/large", http.StatusOK)

			v.Hang()
			var transfers sync.WaitGroup
			for _, f := range finish {
				transfers.Go(func() {
					if err := f(); err != nil {
						t.Error(err)
					}
				})
			}
			time.Sleep(7 * time.Second) // longer than the wait of a new request
			n.expectThreads(gatePlaces + otherThreads)

			v.Resume()
			transfers.Wait()
		})
	}
}

// beginDownload reads the headers of a response, and returns the function that reads its body.
func (n *volumeNode) beginDownload(path string, size int64) (finish func() error) {
	n.t.Helper()
	conn := n.beginTransfer("GET " + path + " HTTP/1.1\r\nHost: test\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil || response.StatusCode != http.StatusOK {
		n.t.Fatalf("download: %v, %v", response, err)
	}

	return func() error {
		_, err := io.CopyN(io.Discard, response.Body, size)
		return err
	}
}

// beginUpload waits until the node reads the body of a PUT request, and returns the function that sends it.
func (n *volumeNode) beginUpload(path string) (finish func() error) {
	n.t.Helper()
	conn := n.beginTransfer("PUT " + path + " HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
	responses := bufio.NewReader(conn)
	expect := func(status int) error {
		response, err := http.ReadResponse(responses, nil)
		if err == nil && response.StatusCode != status {
			return fmt.Errorf("upload: status %d, want %d", response.StatusCode, status)
		}
		return err
	}
	if err := expect(http.StatusContinue); err != nil {
		n.t.Fatal(err)
	}

	return func() error {
		io.WriteString(conn, "text") // an error also fails the next read
		return expect(http.StatusCreated)
	}
}

// The last clients wait for longer than a hung volume takes to be refused.
func TestSlowVolumeServesAllClients(t *testing.T) {
	t.Parallel()
	const clients = 1000
	for name, options := range map[string]string{
		"static":    "static-map = /=VOLUME",
		"condition": "route-if = isfile:VOLUME${PATH_INFO} static:VOLUME${PATH_INFO}",
		"webdav":    "route-run = setmodifier1:35\nwebdav-mount = /=VOLUME",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := volume.Mount(t, volume.Killable)
			for i := range clients {
				size := 100
				if i%10 == 0 {
					size = 100 << 10 // not cached
				}

				// WebDAV looks for a missing file in each directory, and the kernel serializes the lookups of one name.
				dir := fmt.Sprint(v.Backing, "/", i)
				if err := os.Mkdir(dir, 0o755); err != nil {
					t.Fatal(err)
				}
				harness.WriteFile(t, dir+"/file", strings.Repeat("x", size))
			}
			n := startVolumeNode(t, v, options)
			n.expect("/0/file", http.StatusOK)

			v.SetDelay(150 * time.Millisecond)
			expectStatuses(t, n.getAll(clients, "/NUMBER/file"), clients, http.StatusOK)
		})
	}
}
