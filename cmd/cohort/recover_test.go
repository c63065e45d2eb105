package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// Directories cannot be hard-linked, so they exercise the fallback for file systems without links.
func TestRenameNoReplace(t *testing.T) {
	dir := t.TempDir()
	file, directory, name := filepath.Join(dir, "file"), filepath.Join(dir, "directory"), filepath.Join(dir, "name")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Mkdir(directory, 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := renameNoReplace(directory, name); err != nil {
		t.Errorf("without links: %v", err)
	}
	if err := renameNoReplace(file, name); !errors.Is(err, fs.ErrExist) {
		t.Errorf("onto an existing name: %v", err)
	}
	if err := errors.Join(os.Mkdir(directory, 0o700), renameNoReplace(directory, file)); !errors.Is(err, fs.ErrExist) {
		t.Errorf("onto an existing name, without links: %v", err)
	}
}
