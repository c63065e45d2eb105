package webdav

import (
	"io"
	"io/fs"
	"slices"
	"testing"
	"testing/fstest"
)

// changingDir returns one batch of entries for each read.
type changingDir struct {
	fs.File
	batches []fstest.MapFS
}

func (d *changingDir) ReadDir(int) ([]fs.DirEntry, error) {
	if len(d.batches) == 0 {
		return nil, io.EOF
	}
	batch := d.batches[0]
	d.batches = d.batches[1:]
	return batch.ReadDir(".")
}

func TestCopySkipsOnlyRepeatedNames(t *testing.T) {
	var got []string
	err := forEachUniqueEntry(&changingDir{batches: []fstest.MapFS{{"a": {}, "b": {}}, {"A": {}, "b": {}, "c": {}}}}, func(e fs.DirEntry) error {
		got = append(got, e.Name())
		return nil
	})
	if want := []string{"a", "b", "A", "c"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("copied %q, %v; want %q", got, err, want)
	}
}
