package webdav

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// Names of extended attributes.
const (
	recordAttr = "user.cohort.dav"    // encoded dead properties, or sidecarMarker
	uwsgiAttr  = "user.uwsgi.webdav." // followed by NAMESPACE|NAME or NAME: a property written by uWSGI's webdav plugin
)

// maxXattrBytes is the largest value stored in an extended attribute. ext4 has about 4 KiB for all attributes of a
// file.
const mostAttr = 3 << 10

// sidecarMarker is the attribute value of a resource whose properties are stored in a sidecar file.
var inSidecar = []byte{recordVersion, packedSidecar}

// deadPropStore stores dead properties. All properties of a resource are in one extended attribute, so that updates are
// atomic. If attributes are unsupported or too small, they are in a sidecar file instead: .cohort-dav/HASH next to a
// file, or .cohort-dav/self inside a directory.
type dead struct {
	*tree
	how  string // Config.Props
	disk string // Config.Sync
}

func (d dead) usesAttr() bool {
	return d.how == propsXattr || d.how == propsAuto && d.xattr
}

func sidecarOf(name string, directory bool) string {
	if directory {
		return join(join(name, sidecarDir), "self")
	}
	sum := sha256.Sum256([]byte(path.Base(name)))
	return join(join(dirOf(name), sidecarDir), hex.EncodeToString(sum[:16]))
}

// load returns the dead properties of a resource. If cohort has stored none, it returns those written by uWSGI.
func (d dead) load(name string, info fs.FileInfo) (properties, error) {
	switch {
	case d.how == propsOff:
		return nil, nil
	case d.how == propsSidecar || d.how == propsAuto && !d.xattr:
		return d.loadSidecar(sidecarOf(name, info.IsDir()))
	}
	f, err := d.open(name)
	if err != nil {
		if errors.Is(err, fs.ErrPermission) {
			return nil, nil // attributes of an unreadable file are unreadable too
		}
		return nil, err
	}
	defer f.Close()
	packed := attribute(f, recordAttr)
	switch {
	case packed == nil:
		return imported(f), nil
	case len(packed) == len(inSidecar) && packed[1] == packedSidecar:
		return d.loadSidecar(sidecarOf(name, info.IsDir()))
	}
	return unpack(packed)
}

func (d dead) loadSidecar(name string) (properties, error) {
	f, err := d.open(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	packed, err := io.ReadAll(io.LimitReader(f, mostPacked+1))
	if err != nil {
		return nil, err
	}
	return unpack(packed)
}

// save replaces all dead properties of the open resource f. name is the final name of the resource; f may still have a
// temporary one.
func (d dead) save(f *os.File, name string, directory bool, p properties) error {
	packed, err := p.pack()
	if err != nil || d.how == propsOff {
		return err
	}
	side := sidecarOf(name, directory)
	if d.usesAttr() {
		switch err := d.saveAttr(f, packed, len(p) == 0); {
		case err == nil:
			return d.dropSidecar(side)
		case !errors.Is(err, errNoRoom) || d.how == propsXattr:
			return err
		}
	}
	if len(p) == 0 {
		return d.dropSidecar(side)
	}
	if err := d.saveSidecar(side, packed); err != nil {
		return err
	}
	if d.usesAttr() {
		return d.setAttr(f, inSidecar)
	}
	return nil
}

// setAttr writes the property attribute and flushes it. fdatasync does not cover attributes, so it uses fsync.
func (d dead) setAttr(f *os.File, packed []byte) error {
	err := unix.Fsetxattr(int(f.Fd()), recordAttr, packed, 0)
	if err != nil || d.disk == syncNone {
		return err
	}
	return f.Sync()
}

// errXattrFull is returned when the properties do not fit in an extended attribute.
var errNoRoom = errors.New("properties do not fit in the file's extended attributes")

func (d dead) saveAttr(f *os.File, packed []byte, none bool) error {
	if none && attribute(f, recordAttr) == nil && !hasImports(f) {
		return nil
	}
	if len(packed) > mostAttr {
		return errNoRoom
	}
	err := d.setAttr(f, packed)
	for _, full := range []error{unix.ENOSPC, unix.ENOTSUP, unix.E2BIG, unix.ERANGE} {
		if errors.Is(err, full) {
			return errNoRoom
		}
	}
	return err
}

func (d dead) saveSidecar(side string, packed []byte) error {
	dir := path.Dir(side)
	err := d.mkdir(dir, 0o777)
	if err == nil {
		err = d.sync(dirOf(dir), d.disk)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	f, temp, err := d.temp(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err = f.Write(packed); err == nil {
		err = syncFile(f, d.disk)
	}
	if err == nil {
		err = d.rename(temp, side)
	}
	if err != nil {
		d.remove(temp) // if this fails, Sweep removes it
		return err
	}
	return d.sync(dir, d.disk)
}

// dropSidecar removes a sidecar file, and its directory if that becomes empty.
func (d dead) dropSidecar(side string) error {
	dir := path.Dir(side)
	err := d.remove(side)
	switch {
	case err == nil && d.remove(dir) == nil:
		return d.sync(dirOf(dir), d.disk)
	case err == nil: // other sidecars remain
		return d.sync(dir, d.disk)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return nil
	}
	return err
}

// deleteProps removes the sidecar of a deleted resource.
func (d dead) forget(name string, was fs.FileInfo) error {
	if d.how == propsOff || was.IsDir() { // a directory contains its own sidecar
		return nil
	}
	return d.dropSidecar(sidecarOf(name, false))
}

// update replaces all dead properties of the named resource.
func (d dead) update(name string, info fs.FileInfo, p properties) error {
	f, err := d.open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return d.save(f, name, info.IsDir(), p)
}

// getXattr returns the value of an extended attribute, or nil.
func attribute(f *os.File, name string) []byte {
	var few [1 << 10]byte
	n, err := unix.Fgetxattr(int(f.Fd()), name, few[:])
	if err == nil {
		return append([]byte{}, few[:n]...)
	}
	if !errors.Is(err, unix.ERANGE) {
		return nil
	}
	value := make([]byte, mostPacked)
	if n, err = unix.Fgetxattr(int(f.Fd()), name, value); err != nil {
		return nil
	}
	return value[:n]
}

// listXattrs returns the names of all extended attributes of f.
func attributeNames(f *os.File) []string {
	n, err := unix.Flistxattr(int(f.Fd()), nil)
	if err != nil || n == 0 {
		return nil
	}
	list := make([]byte, 64<<10)
	if n, err = unix.Flistxattr(int(f.Fd()), list); err != nil || n == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(list[:n]), "\x00"), "\x00")
}

func hasImports(f *os.File) bool { return len(imported(f)) > 0 }

// uwsgiProperties returns the properties that uWSGI's webdav plugin stored on f. Their values are plain text.
func imported(f *os.File) (p properties) {
	for _, name := range attributeNames(f) {
		rest, ok := strings.CutPrefix(name, uwsgiAttr)
		if !ok {
			continue
		}
		space, local, ok := strings.Cut(rest, "|")
		if !ok {
			space, local = "", rest
		}
		if isLocalName(local) {
			value := string(davxml.AppendText(nil, string(attribute(f, name))))
			p = append(p, property{name: davxml.Name{Space: space, Local: local}, value: value})
		}
	}
	return p
}

// isLocalName reports whether text is a valid XML element name without a prefix. Non-ASCII characters are accepted
// without further checks.
func isLocalName(text string) bool {
	if text == "" || text[0] == '-' || text[0] == '.' || text[0] >= '0' && text[0] <= '9' {
		return false
	}
	return !strings.ContainsAny(text, " \t\r\n<>&\"'/=:;|!#$%()*+,?@[\\]^`{}~\x00")
}

// copyAttribute copies the property attribute from in to out. If it refers to a sidecar, that file is copied along with
// its directory.
func (d dead) copyAttribute(in, out *os.File) error {
	if !d.usesAttr() {
		return nil
	}
	packed := attribute(in, recordAttr)
	if packed == nil {
		p := imported(in)
		if len(p) == 0 {
			return nil
		}
		var err error
		if packed, err = p.pack(); err != nil {
			return err
		}
	}
	return unix.Fsetxattr(int(out.Fd()), recordAttr, packed, 0)
}
