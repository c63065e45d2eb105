package protocol

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestEveryFrameKindMatchesGolden(t *testing.T) {
	var samples []Message
	for kind := range 256 {
		m := testenv.Sample[Message]()
		m.Kind = Kind(kind)
		if _, err := AppendFrame(nil, &m); err == nil {
			samples = append(samples, m)
		}
	}

	encode := func(m Message) []byte {
		b, _ := AppendFrame(nil, &m) // checked above
		return b
	}
	decode := func(b []byte) (Message, error) {
		frames := FrameParser{Buf: b}
		m, _, err := frames.Next()
		return m, err
	}
	testenv.GoldenBinary(t, "frames", encode, decode, samples...)
}

func TestInterpretedTextsMatchGolden(t *testing.T) {
	testenv.GoldenText(t, "texts", JobInterrupted, JobNotStarted, ExitSuccess, ExitSignalPrefix+"killed", FailurePath("state"))
}
