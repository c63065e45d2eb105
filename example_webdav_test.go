package cohort_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/webdav"

	"github.com/cohortd/cohort"
)

// auditFS is a custom file system that reports every file opened for writing. A real one would keep its files in a
// database or object store that all nodes can reach.
type auditFS struct {
	webdav.FileSystem
	node string
}

func (fs auditFS) OpenFile(ctx context.Context, name string, flag int, perm os.FileMode) (webdav.File, error) {
	if flag&(os.O_WRONLY|os.O_RDWR) != 0 {
		fmt.Println(fs.node, "writes", name)
	}
	return fs.FileSystem.OpenFile(ctx, name, flag, perm)
}

// Two nodes serve one custom file system. A lock taken through the first blocks a write through the second.
func ExampleNode_WebDAVLockSystem() {
	data, err := os.MkdirTemp("", "cohort-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(data)

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	storage := webdav.NewMemFS()
	addrs := freeAddrs(2)
	var handlers []http.Handler
	for i, name := range []string{"n1", "n2"} {
		node, err := cohort.New("--node", name, "--data", filepath.Join(data, name),
			"--cluster", addrs[i], "--cluster-join", strings.Join(addrs, ","), "--cluster-expect", "2",
			"--cluster-secret", "replace this with a long random secret")
		if err != nil {
			log.Fatal(err)
		}

		node.Log = slog.New(slog.DiscardHandler)
		// A real program passes the handler to node.Handle. This example calls it directly.
		handlers = append(handlers, &webdav.Handler{
			FileSystem: auditFS{storage, name},
			LockSystem: node.WebDAVLockSystem("files"),
		})

		running.Go(func() {
			if err := node.Run(ctx); err != nil {
				log.Fatal(err)
			}
		})
	}

	// send retries status 500, which the handler returns until the nodes have elected a leader.
	send := func(h http.Handler, method, body, token string) *httptest.ResponseRecorder {
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
			r := httptest.NewRequest(method, "/report.txt", strings.NewReader(body))
			if token != "" {
				r.Header.Set("If", "("+token+")")
			}
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if w.Code != http.StatusInternalServerError || time.Now().After(deadline) {
				return w
			}
		}
	}

	const exclusive = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`
	locked := send(handlers[0], "LOCK", exclusive, "")
	fmt.Println("LOCK on n1:", locked.Code)
	fmt.Println("PUT on n2 without the token:", send(handlers[1], "PUT", "text", "").Code)
	fmt.Println("PUT on n2 with the token:", send(handlers[1], "PUT", "text", locked.Header().Get("Lock-Token")).Code)
	// Output:
	// n1 writes /report.txt
	// LOCK on n1: 201
	// PUT on n2 without the token: 423
	// n2 writes /report.txt
	// PUT on n2 with the token: 201
}

// freeAddrs returns n distinct loopback addresses whose ports are not in use.
func freeAddrs(n int) (addrs []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			log.Fatal(err)
		}
		defer l.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}
