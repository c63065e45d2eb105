package cohort

import (
	"errors"
	"testing"

	"github.com/cohortd/cohort/api"
)

func TestEmbeddedNodeChecksAndReserves(t *testing.T) {
	var n *Node
	var req api.LimitReserveRequest
	req.Key, req.Cost = "ann", new(int64(400))
	startNode(t, "[cohort]\nlimit = name=llm,key=${HTTP_KEY},rate=1000/h\nlimit = name=slot,key=${HTTP_KEY},concurrency=1\n", func(node *Node) {
		n = node
		if _, err := n.Reserve(t.Context(), "llm", req); !errors.Is(err, ErrNoQuorum) {
			t.Errorf("Reserve before Run = %v, want ErrNoQuorum", err)
		}
	})

	reserve := func(allowed bool) *api.Reservation {
		t.Helper()
		r, err := n.Reserve(t.Context(), "llm,slot", req)
		if err != nil || r.Allowed != allowed {
			t.Fatalf("Reserve = %+v, %v, want allowed: %v", r, err, allowed)
		}
		return r
	}

	first := reserve(true)
	if err := errors.Join(reserve(false).Close(), first.Settle(t.Context(), api.SettleRequest{Cost: new(int64(100))}), first.Close(), reserve(true).Close()); err != nil {
		t.Error(err)
	}

	for _, allowed := range []bool{true, false} { // 100 were settled, and 400 kept by Close
		if d, err := n.CheckLimit(t.Context(), "llm", req.LimitCheckRequest); err != nil || d.Allowed != allowed || d.Remaining != 100 {
			t.Errorf("CheckLimit = %+v, %v, want allowed: %v, 100 remaining", d, err, allowed)
		}
	}
}
