package wsgi

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/internal/atomicfile"
)

var (
	//go:embed cohort_loader.py
	loader []byte
	//go:embed cohort_gunicorn.py
	gunicornConfig []byte
)

const gunicornConfigFile = "cohort_gunicorn.py"

// files returns the contents of the Python files that a server needs, by file name.
func files() map[string][]byte {
	return map[string][]byte{"cohort_loader.py": loader, gunicornConfigFile: gunicornConfig}
}

// Install writes the loader and its supporting files to dir. Each file is replaced atomically, because a running server
// may import it at any time.
func Install(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("install the Python loader: %w", err)
	}
	for name, text := range files() {
		if err := atomicfile.Write(filepath.Join(dir, name), text); err != nil {
			return fmt.Errorf("install the Python loader: %w", err)
		}
	}
	return nil
}
