package static

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestReleasedDirectoryServesWithoutKeepingHandle(t *testing.T) {
	d := &rootDir{path: t.TempDir()}
	if err := os.WriteFile(filepath.Join(d.path, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	d.release()
	f, err := d.openFile("file", nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	if d.handle.Load() != nil {
		t.Error("a request in flight has left the directory open")
	}
}
