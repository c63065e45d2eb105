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

// Clients of ownCloud and Nextcloud, and rclone, say in OC-Checksum what an upload must add up to, as SHA1:HEX, and ask for the
// property checksums later, to compare files without fetching them. Nothing is added up that no client has asked for: what is
// told is what was said when the file came.

const (
	sumHeader = "OC-Checksum"
	sumAttr   = "user.cohort.sum" // of a file: the entity tag that it had then, and its checksums
)

var nameChecksums = davxml.Name{Space: "http://owncloud.org/ns", Local: "checksums"}

// sumKinds are ownCloud's, but for those that Go does not have. The first two are kept of each file that came with any: rclone
// sends the one and asks for the other.
var sumKinds = []struct {
	name   string
	always bool
	make   func() hash.Hash
}{
	{"SHA1", true, sha1.New},
	{"MD5", true, md5.New},
	{"SHA256", false, sha256.New},
	{"ADLER32", false, func() hash.Hash { return adler32.New() }},
}

// checksum is one of a body.
type checksum struct {
	hash.Hash
	kind string
	want string // empty: the client does not say
}

func (c checksum) String() string { return fmt.Sprintf("%s:%x", c.kind, c.Sum(nil)) }

type checksums []checksum

// checksumsWanted are those for the body of the request. One of an unknown kind is not looked at.
func checksumsWanted(r *http.Request) (all checksums) {
	said := map[string]string{}
	for word := range strings.FieldsSeq(strings.Join(r.Header.Values(sumHeader), " ")) {
		kind, want, _ := strings.Cut(word, ":")
		said[strings.ToUpper(kind)] = strings.ToUpper(kind) + ":" + strings.ToLower(want)
	}
	known := false
	for _, kind := range sumKinds {
		want := said[kind.name]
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

// Write never fails.
func (all checksums) Write(p []byte) (int, error) {
	for _, sum := range all {
		sum.Write(p)
	}
	return len(p), nil
}

// check gives the checksums of the body, if it is the one that was sent.
func (all checksums) check() (text string, err error) {
	var words []string
	for _, sum := range all {
		is := sum.String()
		if sum.want != "" && is != sum.want {
			return "", failText(http.StatusBadRequest, "the checksum of what came is "+is)
		}
		words = append(words, is)
	}
	return strings.Join(words, " "), nil
}

// keepSums has a file remember its checksums as long as it stays as it is. Where it cannot, nobody is told them.
func (d dead) keepSums(f *os.File, sums string) {
	if info, err := f.Stat(); err == nil && sums != "" && d.usesAttr() {
		_ = unix.Fsetxattr(int(f.Fd()), sumAttr, []byte(entityTag(info)+" "+sums), 0)
	}
}

// keptSums are the checksums of a file; empty: nobody knows them.
func keptSums(f *os.File, info fs.FileInfo) string {
	tag, sums, _ := strings.Cut(string(attribute(f, sumAttr)), " ")
	if sums == "" || tag != entityTag(info) {
		return ""
	}
	return sums
}

// tellSums puts the first of them into the head of the answer: ownCloud's client reads no more there.
func (c *call) tellSums(f *os.File, info fs.FileInfo) {
	if first, _, _ := strings.Cut(keptSums(f, info), " "); first != "" {
		c.w.Header().Set(sumHeader, first)
	}
}

func checksumsProperty(b []byte, e *entry) ([]byte, bool) {
	if e.collection() {
		return b, false
	}
	f, err := e.t.open(e.name)
	if err != nil {
		return b, false
	}
	defer f.Close()
	sums := keptSums(f, e.info)
	return append(davxml.AppendText(append(b, "<x:checksum>"...), sums), "</x:checksum>"...), sums != ""
}
