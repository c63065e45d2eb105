package op

import "fmt"

// FormatLevel is the first byte of each log entry and snapshot. It is the one version of the replicated formats and of what
// applying an op does, and the highest that this binary reads. Decision 0069 says when and how it is raised.
const FormatLevel = 1

// LevelError reports data of a format level above FormatLevel. The data is intact, and a later version can read it.
type LevelError struct{ Level uint8 }

func (e *LevelError) Error() string {
	return fmt.Sprintf("the data has format level %d, but this binary reads only up to level %d; "+
		"upgrade cohort on this machine, and keep the data as it is", e.Level, FormatLevel)
}

// CheckLevel returns a *LevelError if level is above FormatLevel.
func CheckLevel(level uint8) error {
	if level > FormatLevel {
		return &LevelError{level}
	}
	return nil
}
