package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

var (
	ourShare = cohortServer("cohort", "/", "webdav-mount = /=DIR/share", "webdav-sync = none", "http-socket-modifier1 = 35")

	apacheShare = httpServer{"apache", "/", func(dir, addr string) (*exec.Cmd, error) {
		conf := filepath.Join(dir, "apache.conf")
		text := "ServerRoot DIR\nPidFile DIR/apache.pid\nErrorLog DIR/apache.log\nServerName bench\nListen " + addr + "\nUser www-data\nGroup www-data\n"
		for _, module := range []string{"mpm_event", "authz_core", "dav", "dav_fs"} {
			text += "LoadModule " + module + "_module /usr/lib/apache2/modules/mod_" + module + ".so\n"
		}
		text += "DavLockDB DIR/share.locks\nDocumentRoot DIR/share\n<Directory DIR/share>\n\tRequire all granted\n\tDav On\n</Directory>\n"
		return exec.Command("apache2", "-DFOREGROUND", "-f", conf), os.WriteFile(conf, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o644)
	}}
)

// benchListing compares sequential PROPFIND requests for four properties on a collection of n files.
func benchListing(n int, goal float64) func(rounds int, duration time.Duration) ([]float64, float64, error) {
	return func(rounds int, duration time.Duration) ([]float64, float64, error) {
		dir, remove, err := makeDocRoot()
		if err != nil {
			return nil, 0, err
		}
		defer remove()
		if err := os.Mkdir(filepath.Join(dir, "share"), 0o777); err != nil {
			return nil, 0, err
		}
		for i := range n {
			if err := os.WriteFile(filepath.Join(dir, "share", fmt.Sprintf("file-%05d.txt", i)), []byte("x"), 0o644); err != nil {
				return nil, 0, err
			}
		}
		ratios, err := compareServers(dir, []httpServer{ourShare, apacheShare}, rounds, func(url string, _ int) (float64, error) { return listingRate(url, n, duration) })
		return ratios, goal, err
	}
}

const fourProperties = `<D:propfind xmlns:D="DAV:"><D:prop><D:resourcetype/><D:getcontentlength/><D:getlastmodified/><D:getetag/></D:prop></D:propfind>`

// listingRate returns the PROPFIND requests completed per second.
func listingRate(url string, n int, duration time.Duration) (float64, error) {
	var first time.Duration
	count, started := 0, time.Now()
	for ; time.Since(started) < duration; count++ {
		req, err := http.NewRequest("PROPFIND", url, strings.NewReader(fourProperties))
		if err != nil {
			return 0, err
		}
		req.Header.Set("Depth", "1")
		sent := time.Now()
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return 0, err
		}
		first += time.Since(sent)
		output, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if got := strings.Count(string(output), "</D:href>"); err != nil || got != n+1 {
			return 0, fmt.Errorf("status %d, %d of %d entries, %w", resp.StatusCode, got, n+1, err)
		}
	}
	fmt.Printf("  %s: first byte after %.1f ms\n", url, ms(first/time.Duration(count)))
	return float64(count) / time.Since(started).Seconds(), nil
}

// uploadSize is the size of the uploaded file in bytes.
const uploadSize = 1 << 30

// benchUpload compares a 1 GiB PUT with the minimum possible work: copying as many bytes from a connection to a file.
// Neither side calls fsync.
func benchUpload(rounds int, _ time.Duration) ([]float64, float64, error) {
	dir, remove, err := makeDocRoot()
	if err != nil {
		return nil, 0, err
	}
	defer remove()
	if err := os.Mkdir(filepath.Join(dir, "share"), 0o777); err != nil {
		return nil, 0, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	url, _, stop, err := ourShare.start(ctx, dir)
	if err != nil {
		return nil, 0, err
	}
	defer stop()
	var ratios []float64
	for range rounds {
		for _, old := range []string{"big", "copied"} { // delete old files outside the measured time
			if err := os.RemoveAll(filepath.Join(dir, "share", old)); err != nil {
				return nil, 0, err
			}
		}
		put, err := putBig(url + "big")
		if err != nil {
			return nil, 0, err
		}
		copied, err := copyBig(filepath.Join(dir, "share", "copied"))
		if err != nil {
			return nil, 0, err
		}
		fmt.Printf("  PUT %.0f MiB/s | copy %.0f MiB/s\n", mib(put), mib(copied))
		ratios = append(ratios, float64(copied)/float64(put))
	}
	return ratios, 0.9, nil
}

func mib(took time.Duration) float64 { return uploadSize / (1 << 20) / took.Seconds() }

func putBig(url string) (time.Duration, error) {
	started := time.Now()
	req, err := http.NewRequest(http.MethodPut, url, io.LimitReader(zeroReader{}, uploadSize))
	if err != nil {
		return 0, err
	}
	req.ContentLength = uploadSize
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return 0, fmt.Errorf("PUT: %s", resp.Status)
	}
	return time.Since(started), nil
}

func copyBig(name string) (time.Duration, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer l.Close()
	started := time.Now()
	sent := make(chan error, 1)
	go func() {
		c, err := net.Dial("tcp", l.Addr().String())
		if err == nil {
			_, err = io.Copy(struct{ io.Writer }{c}, io.LimitReader(zeroReader{}, uploadSize))
			err = errors.Join(err, c.Close())
		}
		sent <- err
	}()
	in, err := l.Accept()
	if err != nil {
		return 0, err
	}
	defer in.Close()
	out, err := os.Create(name)
	if err != nil {
		return 0, err
	}
	_, err = io.CopyBuffer(struct{ io.Writer }{out}, struct{ io.Reader }{in}, make([]byte, 128<<10))
	took := time.Since(started)
	return took, errors.Join(err, <-sent, out.Close(), os.Remove(name))
}

// zeroReader is an endless stream of zero bytes.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) { clear(b); return len(b), nil }
