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

// Attributes of files.
const (
	recordAttr = "user.cohort.dav"    // packed properties, or that they are in a sidecar
	uwsgiAttr  = "user.uwsgi.webdav." // and NAMESPACE|NAME, or NAME: a property of uWSGI's plugin webdav
)

// mostAttr is what is tried to put into an attribute. ext4 has about 4 KiB for all attributes of a file.
const mostAttr = 3 << 10

// inSidecar is the attribute of a resource whose properties are in a sidecar.
var inSidecar = []byte{recordVersion, packedSidecar}

// dead keeps dead properties: in one attribute of the resource, so that a change is whole or is not, or, where
// there are no attributes or too little room, in a sidecar: a file .cohort-dav/HASH in the same directory, which for
// a directory itself is .cohort-dav/self in it.
type dead struct {
	*tree
	how  string // propsAuto and its kin
	disk string // syncNone and its kin: whether they are on disk when a change returns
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

// load reads the properties of a resource. What uWSGI has left there counts where nothing newer is.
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
			return nil, nil // who may not read it has no attributes of it, either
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

// save has a resource have these properties and no others. f is the resource, open, which may have another name
// as yet; name is the one that it will have.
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

// setAttr sets the attribute, which only a whole fsync brings to disk.
func (d dead) setAttr(f *os.File, packed []byte) error {
	err := unix.Fsetxattr(int(f.Fd()), recordAttr, packed, 0)
	if err != nil || d.disk == syncNone {
		return err
	}
	return f.Sync()
}

// errNoRoom says that the attribute cannot take the properties.
var errNoRoom = errors.New("the attributes of the file have no room for its properties")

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
		d.remove(temp) // or Sweep does
		return err
	}
	return d.sync(dir, d.disk)
}

// dropSidecar takes a sidecar away, and its directory with the last one.
func (d dead) dropSidecar(side string) error {
	dir := path.Dir(side)
	err := d.remove(side)
	switch {
	case err == nil && d.remove(dir) == nil:
		return d.sync(dirOf(dir), d.disk)
	case err == nil: // there are others
		return d.sync(dir, d.disk)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return nil
	}
	return err
}

// forget takes away what is left of the properties of a resource that is gone.
func (d dead) forget(name string, was fs.FileInfo) error {
	if d.how == propsOff || was.IsDir() { // a directory takes its sidecar along
		return nil
	}
	return d.dropSidecar(sidecarOf(name, false))
}

// update has a resource that is where its name says have these properties.
func (d dead) update(name string, info fs.FileInfo, p properties) error {
	f, err := d.open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return d.save(f, name, info.IsDir(), p)
}

// attribute is the value of one attribute, or nil.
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

// attributeNames are the names of all attributes.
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

// imported are the properties that uWSGI's plugin has left. Their values are text.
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

// isLocalName says whether a text can be the name of an element. Names that only XML's larger alphabets allow are
// taken as they are.
func isLocalName(text string) bool {
	if text == "" || text[0] == '-' || text[0] == '.' || text[0] >= '0' && text[0] <= '9' {
		return false
	}
	return !strings.ContainsAny(text, " \t\r\n<>&\"'/=:;|!#$%()*+,?@[\\]^`{}~\x00")
}

// copyAttribute gives out the attribute of in, as it is. A sidecar that it speaks of is copied with the directory.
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
