package webdav

import (
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"fmt"
	"hash"
	"hash/adler32"
	"io/fs"
	"net/http"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// This file implements ownCloud's checksum extension. ownCloud and Nextcloud clients and rclone send the expected
// checksum of an upload in the OC-Checksum header, such as SHA1:HEX. They later read the checksums property to compare
// files without downloading them. Checksums are computed only during an upload that has the header.

const (
	checksumHeader = "OC-Checksum"
	checksumAttr   = "user.cohort.sum" // xattr with the file's ETag at upload time and its checksums
)

var nameChecksums = davxml.Name{Space: "http://owncloud.org/ns", Local: "checksums"}

// checksumAlgorithms lists the ownCloud algorithms that Go supports. SHA1 and MD5 are stored for every upload that has
// a checksum, because rclone sends one and later requests the other.
var checksumAlgorithms = []struct {
	name   string
	always bool
	make   func() hash.Hash
}{
	{"SHA1", true, sha1.New},
	{"MD5", true, md5.New},
	{"SHA256", false, sha256.New},
	{"ADLER32", false, func() hash.Hash { return adler32.New() }},
}

// checksum is one running hash of a request body.
type checksum struct {
	hash.Hash
	kind string
	want string // expected value; empty if the client sent none
}

func (c checksum) String() string { return fmt.Sprintf("%s:%x", c.kind, c.Sum(nil)) }

type checksums []checksum

// requestedChecksums returns the hashes to compute for the request body. Unknown algorithms are ignored.
func requestedChecksums(r *http.Request) (all checksums) {
	expected := map[string]string{}
	for word := range strings.FieldsSeq(strings.Join(r.Header.Values(checksumHeader), " ")) {
		kind, want, _ := strings.Cut(word, ":")
		expected[strings.ToUpper(kind)] = strings.ToUpper(kind) + ":" + strings.ToLower(want)
	}

	known := false
	for _, kind := range checksumAlgorithms {
		want := expected[kind.name]
		known = known || want != ""
		if want != "" || kind.always {
			all = append(all, checksum{kind.make(), kind.name, want})
		}
	}

	if !known {
		return nil
	}
	return all
}

// Write adds p to every hash. It never fails.
func (c checksums) Write(p []byte) (int, error) {
	for _, sum := range c {
		sum.Write(p)
	}
	return len(p), nil
}

// check verifies the body against the expected checksums and returns all computed checksums, separated by spaces.
func (c checksums) check() (text string, err error) {
	var words []string
	for _, sum := range c {
		got := sum.String()
		if sum.want != "" && got != sum.want {
			return "", errStatusText(http.StatusBadRequest, "checksum mismatch: the received body has "+got)
		}
		words = append(words, got)
	}
	return strings.Join(words, " "), nil
}

// saveChecksums stores checksums in an extended attribute, where they stay valid until the file's ETag changes. Errors
// are ignored: the file then has no checksums.
func (d deadPropStore) saveChecksums(f *os.File, sums string) {
	if info, err := f.Stat(); err == nil && sums != "" && d.usesAttr() {
		_ = unix.Fsetxattr(int(f.Fd()), checksumAttr, []byte(entityTag(info)+" "+sums), 0)
	}
}

// loadChecksums returns the stored checksums of a file, or "" if they are missing or stale.
func loadChecksums(f *os.File, info fs.FileInfo) string {
	tag, sums, _ := strings.Cut(string(getXattr(f, checksumAttr)), " ")
	if sums == "" || tag != entityTag(info) {
		return ""
	}
	return sums
}

// setChecksumHeader sets the OC-Checksum response header to the first stored checksum. ownCloud's client accepts only
// one.
func (d *davRequest) setChecksumHeader(f *os.File, info fs.FileInfo) {
	if first, _, _ := strings.Cut(loadChecksums(f, info), " "); first != "" {
		d.w.Header().Set(checksumHeader, first)
	}
}

func checksumsProperty(b []byte, resource *propResource) ([]byte, bool) {
	if resource.isCollection() {
		return b, false
	}
	f, err := resource.t.open(resource.name)
	if err != nil {
		return b, false
	}
	defer f.Close()
	sums := loadChecksums(f, resource.info)
	return append(davxml.AppendText(append(b, "<x:checksum>"...), sums), "</x:checksum>"...), sums != ""
}
