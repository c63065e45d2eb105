package configdiff

import (
	"fmt"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, summaryMethod.Name+"-renamed", summaryMethod.Call)
	testenv.GoldenExtends(t, "rpc-config.summary-renamed", "rpc-config.summary-timing")
	testenv.GoldenExtends(t, "rpc-config.summary-timing", "rpc-"+summaryMethod.Name)
}

func TestSummaryHashesMatchGolden(t *testing.T) {
	c := Config{
		Options: map[string][]string{"env": {`B="b c"`, "A=é"}, "http-socket": {""}, "cluster-expect": nil},
		Shared:  map[string][]string{"cluster-expect": {"3"}},
	}

	s := c.summarize("key")
	testenv.GoldenText(t, "summary",
		fmt.Sprintf("two values %x", s.Options["env"]),
		fmt.Sprintf("empty value %x", s.Options["http-socket"]),
		fmt.Sprintf("no value %x", s.Options["cluster-expect"]),
		fmt.Sprintf("shared %x", s.Shared["cluster-expect"]),
	)
}
