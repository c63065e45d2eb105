package api

// StepDownResponse names the legion that was handed over.
type StepDownResponse struct {
	Legion string `json:"legion"`
	// HooksUnconfirmed means that the new lord runs an older version, which does not report the success of its lord hooks.
	HooksUnconfirmed bool `json:"hooks_unconfirmed,omitempty"`
}

// LegionAction is an action of [Client.MaintainLegion].
type LegionAction string

// Values of LegionAction.
const (
	StopLegion   LegionAction = "stop"   // stop the lord, and elect no other
	StartLegion  LegionAction = "start"  // undo StopLegion
	PauseLegion  LegionAction = "pause"  // suspend preemption and the effects of health checks
	ResumeLegion LegionAction = "resume" // undo PauseLegion
)

// MaintenanceResponse is the state of a legion after a [LegionAction].
type MaintenanceResponse struct {
	Legion  string `json:"legion"`
	Stopped bool   `json:"stopped"`
	Paused  bool   `json:"paused"`
}

// LordResponse is the response of GET /v1/legions/NAME/lord, with the status 200 or 503.
//
// Unstable: only in Go; its JSON is stable. See the package documentation.
type LordResponse struct {
	HealthyLord bool `json:"healthy_lord"` // the node is lord, and the legion's daemons are healthy
}

// ClearLegionResponse names the legion whose hold-downs were cleared.
type ClearLegionResponse struct {
	Legion string `json:"legion"`
}
