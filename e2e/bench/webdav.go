package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
)

var cohortShare = cohortGateway(1, "webdav-mount = /=DIR/share", "webdav-sync = none", "http-socket-modifier1 = 35")

func apacheShare(e *env) ([]string, error) {
	addr := freeAddr()
	config := "ServerRoot DIR\nPidFile DIR/apache.pid\nErrorLog DIR/output\nServerName bench\nListen " + addr + "\nUser www-data\nGroup www-data\n"
	for _, module := range []string{"mpm_event", "authz_core", "dav", "dav_fs"} {
		config += "LoadModule " + module + "_module /usr/lib/apache2/modules/mod_" + module + ".so\n"
	}
	config += "DavLockDB DIR/share.locks\nDocumentRoot DIR/share\n<Directory DIR/share>\n\tRequire all granted\n\tDav On\n</Directory>"
	return e.serve(addr, config, "apache2", "-DFOREGROUND", "-f")
}

const fourProperties = `<D:propfind xmlns:D="DAV:"><D:prop><D:resourcetype/><D:getcontentlength/><D:getlastmodified/><D:getetag/></D:prop></D:propfind>`

// listings measures sequential PROPFIND requests per second, for four properties of a collection of n files.
func listings(start server, n int) setup {
	return func(e *env) (measureFunc, error) {
		for i := range n {
			if err := os.WriteFile(e.path(fmt.Sprintf("share/file-%05d.txt", i)), []byte("x"), 0o644); err != nil {
				return nil, err
			}
		}

		addrs, err := start(e)
		return sequential(func() error {
			req, err := http.NewRequestWithContext(e.ctx, "PROPFIND", "http://"+addrs[0]+"/", strings.NewReader(fourProperties))
			if err != nil {
				return err
			}

			req.Header.Set("Depth", "1")
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer resp.Body.Close()

			body, err := io.ReadAll(resp.Body)
			if got := strings.Count(string(body), "</D:href>"); err == nil && got != n+1 {
				return fmt.Errorf("status %d, %d of %d entries", resp.StatusCode, got, n+1)
			}
			return err
		}), err
	}
}

// uploadSize is the size of the uploaded file in bytes.
const uploadSize = 1 << 30

// uploadRate measures the MiB per second at which write creates a file, and then removes the file.
func uploadRate(file string, write func() error) measureFunc {
	return func(time.Duration) (float64, error) {
		started := time.Now()
		err := write()
		rate := uploadSize / (1 << 20) / time.Since(started).Seconds()
		return rate, errors.Join(err, os.Remove(file))
	}
}

// upload measures a PUT without fsync.
func upload(e *env) (measureFunc, error) {
	addrs, err := cohortShare(e)
	return uploadRate(e.path("share/big"), func() error {
		req, err := http.NewRequestWithContext(e.ctx, http.MethodPut, "http://"+addrs[0]+"/big", io.LimitReader(zeroReader{}, uploadSize))
		if err != nil {
			return err
		}

		req.ContentLength = uploadSize
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		resp.Body.Close()

		if resp.StatusCode/100 != 2 {
			return fmt.Errorf("PUT: %s", resp.Status)
		}
		return nil
	}), err
}

// plainCopy measures the minimum work of an upload: copying from a connection to a file, without fsync.
func plainCopy(e *env) (measureFunc, error) {
	return uploadRate(e.path("big"), func() error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer l.Close()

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
			return err
		}
		defer in.Close()

		out, err := os.Create(e.path("big"))
		if err != nil {
			return err
		}
		_, err = io.CopyBuffer(struct{ io.Writer }{out}, struct{ io.Reader }{in}, make([]byte, 128<<10))
		return errors.Join(err, in.Close(), <-sent, out.Close())
	}), nil
}

// zeroReader is an endless stream of zero bytes.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) { clear(b); return len(b), nil }
