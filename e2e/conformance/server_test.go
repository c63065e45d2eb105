package conformance

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// serverProcess is the cohort or uWSGI process that serves one case.
type serverProcess struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{} // closed when the process has exited
}

// startServer runs a command in dir until the test finishes.
func startServer(t *testing.T, dir, bin string, args ...string) *serverProcess {
	s := &serverProcess{cmd: exec.Command(bin, args...), log: filepath.Join(dir, "server.log"), done: make(chan struct{})}
	log, err := os.Create(s.log)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	s.cmd.Dir, s.cmd.Stdout, s.cmd.Stderr = dir, log, log
	s.cmd.Env = append(os.Environ(), "CASE_ENV=from-environment", "CASE_EMPTY=")
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}

	go func() {
		defer close(s.done)
		_ = s.cmd.Wait() // callers check ProcessState
	}()
	t.Cleanup(func() {
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL) // no state needs to be saved
		<-s.done
	})
	return s
}

func (s *serverProcess) exited() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// logFrom returns the server's log from the given byte offset.
func (s *serverProcess) logFrom(from int) string {
	log, _ := os.ReadFile(s.log)
	return string(log[min(from, len(log)):])
}

// waitUntil polls ok and reports whether it returned true within the timeout.
func waitUntil(timeout time.Duration, ok func() bool) bool {
	for end := time.Now().Add(timeout); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// startBackend serves connections with handle until the test finishes, and returns the listen address.
func startBackend(t *testing.T, handle func(net.Conn, *bufio.Reader)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}

			go func() {
				defer c.Close()
				c.SetDeadline(time.Now().Add(2 * waitTimeout))
				handle(c, bufio.NewReader(c))
			}()
		}
	}()
	return l.Addr().String()
}

// httpBackend echoes the request in its response. /b/status/NNN sets the status, /b/big returns 200,000 bytes,
// /b/chunked uses chunked encoding, and /b/close closes the connection without a response.
func httpBackend(c net.Conn, in *bufio.Reader) {
	var lines []string
	length := 0
	for {
		line, err := in.ReadString('\n')
		if err != nil {
			return
		}

		if line = strings.TrimRight(line, "\r\n"); line == "" {
			break
		}
		lines = append(lines, line)
		if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, "content-length") {
			length, _ = strconv.Atoi(strings.TrimSpace(value))
		}
	}

	body := make([]byte, length)
	if _, err := io.ReadFull(in, body); err != nil || len(lines) == 0 {
		return
	}
	out := "line=" + lines[0] + "\n"
	for _, field := range slices.Sorted(slices.Values(lines[1:])) {
		out += "header=" + field + "\n"
	}

	out += "body=" + string(body) + "\n"
	target, _, _ := strings.Cut(strings.Split(lines[0]+" ", " ")[1], "?")
	status, chosen := strings.CutPrefix(target, "/b/status/")
	if status += " From Backend"; !chosen {
		status = "200 OK"
	}

	switch target {
	case "/b/close":
		return
	case "/b/big":
		out = strings.Repeat("0123456789", 20000)
	case "/b/chunked":
		io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n4\r\ndefg\r\n0\r\n\r\n")
		return
	}
	fmt.Fprintf(c, "HTTP/1.0 %s\r\nContent-Type: text/plain\r\nX-Backend: yes\r\nContent-Length: %d\r\n\r\n%s", status, len(out), out)
}

// uwsgiBackend serves the uwsgi protocol. It echoes the modifiers, the machine-independent variables and the body.
func uwsgiBackend(c net.Conn, in *bufio.Reader) {
	var head [4]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return
	}
	packet := make([]byte, binary.LittleEndian.Uint16(head[1:]))
	if _, err := io.ReadFull(in, packet); err != nil {
		return
	}

	vars := map[string]string{}
	text := func() string {
		n := int(binary.LittleEndian.Uint16(packet))
		s := string(packet[2 : 2+n])
		packet = packet[2+n:]
		return s
	}

	for len(packet) > 0 {
		name := text()
		vars[name] = text() // the last value wins
	}

	length, _ := strconv.Atoi(vars["CONTENT_LENGTH"])
	body := make([]byte, length)
	if _, err := io.ReadFull(in, body); err != nil {
		return
	}

	out := fmt.Sprintf("modifier1=%d modifier2=%d\n", head[0], head[3])
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		if !slices.Contains([]string{"SERVER_NAME", "SERVER_PORT", "REMOTE_PORT", "HTTP_HOST"}, name) {
			out += name + "=" + vars[name] + "\n"
		}
	}
	out += "body=" + string(body) + "\n"
	fmt.Fprintf(c, "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nX-Backend: uwsgi\r\nContent-Length: %d\r\n\r\n%s", len(out), out)
}
