package stats

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"time"
)

// uwsgiStats is the JSON object of uWSGI's stats server, with the keys in uWSGI's order (core/stats.c), followed by
// "cohort". Clients fail on missing keys, so values that do not apply to cohort are 0 or an empty list.
type uwsgiStats struct {
	Version     string           `json:"version"`
	Queue       int              `json:"listen_queue"`
	QueueErrors int              `json:"listen_queue_errors"`
	SignalQueue int              `json:"signal_queue"`
	Load        int              `json:"load"`
	PID         int              `json:"pid"`
	UID         int              `json:"uid"`
	GID         int              `json:"gid"`
	Dir         string           `json:"cwd"`
	Daemons     []uwsgiDaemon    `json:"daemons,omitempty"`
	Locks       []map[string]int `json:"locks"`
	Caches      []uwsgiCache     `json:"caches,omitempty"`
	Metrics     uwsgiMetrics     `json:"metrics,omitempty"`
	Sockets     []uwsgiSocket    `json:"sockets"`
	Workers     []uwsgiWorker    `json:"workers"`
	Spoolers    []uwsgiSpooler   `json:"spoolers"`
	Crons       []uwsgiCron      `json:"crons"`
	Legions     []uwsgiLegion    `json:"legions"`
	Cohort      any              `json:"cohort"`
}

type uwsgiDaemon struct {
	Command  string `json:"cmd"`
	PID      int    `json:"pid"`
	Respawns int    `json:"respawns"`
}

type uwsgiCache struct {
	Name     string `json:"name"`
	Hash     string `json:"hash"`
	HashSize int    `json:"hashsize"`
	KeySize  int    `json:"keysize"`
	MaxItems int    `json:"max_items"`
	Blocks   int    `json:"blocks"`
	Block    int    `json:"blocksize"`
	Items    int    `json:"items"`
	Hits     uint64 `json:"hits"`
	Miss     uint64 `json:"miss"`
	Full     uint64 `json:"full"`
	Changed  int64  `json:"last_modified_at"`
}

type uwsgiSocket struct {
	Name       string `json:"name"`
	Protocol   string `json:"proto"`
	Queue      int    `json:"queue"`
	MaxQueue   int    `json:"max_queue"`
	Shared     int    `json:"shared"`
	CanOffload int    `json:"can_offload"`
}

type uwsgiWorker struct {
	ID          int         `json:"id"`
	PID         int         `json:"pid"`
	Accepting   int         `json:"accepting"`
	Requests    uint64      `json:"requests"`
	Delta       uint64      `json:"delta_requests"`
	Exceptions  uint64      `json:"exceptions"`
	Harakiri    uint64      `json:"harakiri_count"`
	Signals     int         `json:"signals"`
	SignalQueue int         `json:"signal_queue"`
	Status      string      `json:"status"`
	RSS         int         `json:"rss"`
	VSZ         int         `json:"vsz"`
	Running     int64       `json:"running_time"`
	LastSpawn   int64       `json:"last_spawn"`
	Respawns    int         `json:"respawn_count"`
	Sent        uint64      `json:"tx"`
	Average     int64       `json:"avg_rt"`
	Apps        []uwsgiApp  `json:"apps"`
	Cores       []uwsgiCore `json:"cores,omitempty"`
}

type uwsgiApp struct {
	ID         int    `json:"id"`
	Modifier1  int    `json:"modifier1"`
	Mountpoint string `json:"mountpoint"`
	Startup    int    `json:"startup_time"`
	Requests   uint64 `json:"requests"`
	Exceptions uint64 `json:"exceptions"`
	Dir        string `json:"chdir"`
}

type uwsgiCore struct {
	ID          int              `json:"id"`
	Requests    uint64           `json:"requests"`
	Static      uint64           `json:"static_requests"`
	Routed      uint64           `json:"routed_requests"`
	Offloaded   uint64           `json:"offloaded_requests"`
	WriteErrors uint64           `json:"write_errors"`
	ReadErrors  uint64           `json:"read_errors"`
	InRequest   int              `json:"in_request"`
	Vars        []string         `json:"vars"`
	Request     uwsgiRequestInfo `json:"req_info"`
}

type uwsgiRequestInfo struct {
	Start int64 `json:"request_start,omitempty"`
}

type uwsgiSpooler struct {
	Dir      string `json:"dir"`
	PID      int    `json:"pid"`
	Tasks    int    `json:"tasks"`
	Respawns int    `json:"respawns"`
	Running  int    `json:"running"`
}

type uwsgiCron struct {
	Minute  int    `json:"minute"`
	Hour    int    `json:"hour"`
	Day     int    `json:"day"`
	Month   int    `json:"month"`
	Week    int    `json:"week"`
	Command string `json:"command"`
	Unique  int    `json:"unique"`
	Legion  string `json:"legion"`
	PID     int    `json:"pid"`
	Started int64  `json:"started_at"`
}

type uwsgiLegion struct {
	Name      string        `json:"legion"`
	Address   string        `json:"addr"`
	ID        string        `json:"uuid"`
	Valor     int64         `json:"valor"`
	Checksum  uint32        `json:"checksum"`
	Quorum    int           `json:"quorum"`
	Lord      int64         `json:"i_am_the_lord"`
	LordValor int64         `json:"lord_valor"`
	LordID    string        `json:"lord_uuid"`
	Nodes     []string      `json:"nodes"`
	Members   []uwsgiMember `json:"members"`
}

type uwsgiMember struct {
	Name     string `json:"name"`
	ID       string `json:"uuid"`
	Valor    int64  `json:"valor"`
	Checksum uint32 `json:"checksum"`
	Seen     int64  `json:"last_seen"`
}

// JSON encodes snapshot in the format of uWSGI's stats server.
func (c Config) JSON(snapshot Snapshot) ([]byte, error) {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	if !c.Minified {
		e.SetIndent("", "\t")
	}
	if err := e.Encode(c.toUWSGI(snapshot)); err != nil {
		return nil, fmt.Errorf("encode uWSGI stats: %w", err)
	}
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), nil
}

func (c Config) toUWSGI(snapshot Snapshot) uwsgiStats {
	r := uwsgiStats{
		Version: snapshot.Version, PID: os.Getpid(), UID: os.Getuid(), GID: os.Getgid(), Dir: snapshot.Dir, Locks: []map[string]int{},
		Sockets: []uwsgiSocket{}, Workers: []uwsgiWorker{c.worker(snapshot)}, Spoolers: []uwsgiSpooler{}, Crons: []uwsgiCron{},
		Legions: []uwsgiLegion{}, Cohort: snapshot.Cohort,
	}

	for _, d := range snapshot.Daemons {
		r.Daemons = append(r.Daemons, uwsgiDaemon{d.Command, d.PID, d.Restarts})
	}

	for _, c := range snapshot.Crons {
		r.Crons = append(r.Crons, c.toUWSGI())
	}

	for _, k := range snapshot.Caches {
		r.Caches = append(r.Caches, uwsgiCache{
			Name: k.Name, Hash: "maphash", KeySize: k.KeySize, MaxItems: k.MaxItems, Blocks: k.MaxItems, Block: k.BlockSize, Items: k.Items,
			Hits: k.Hits, Miss: k.Misses, Full: k.Full, Changed: unixSeconds(k.LastWrite),
		})
	}

	for _, s := range snapshot.Sockets {
		r.Sockets = append(r.Sockets, uwsgiSocket{Name: s.Name, Protocol: s.Protocol, Queue: s.QueueLen, MaxQueue: s.MaxQueueLen})
		r.Queue = max(r.Queue, s.QueueLen)
	}

	for _, l := range snapshot.Legions {
		r.Legions = append(r.Legions, l.toUWSGI())
	}

	if !c.NoMetrics {
		r.Metrics = c.metrics(snapshot, r)
	}
	return r
}

// worker represents the whole node as a single uWSGI worker.
func (c Config) worker(snapshot Snapshot) uwsgiWorker {
	l := snapshot.Requests
	w := uwsgiWorker{
		ID:         1,
		PID:        os.Getpid(),
		Accepting:  boolToInt(snapshot.Ready),
		Requests:   l.Total.Requests,
		Delta:      l.Total.Requests,
		Exceptions: l.Total.Failed,
		Harakiri:   snapshot.DeadlineExceeded,
		Status:     "idle",
		RSS:        snapshot.ResidentBytes,
		VSZ:        snapshot.VirtualBytes,
		Running:    l.TotalDuration.Microseconds(),
		LastSpawn:  unixSeconds(snapshot.Started),
		Respawns:   snapshot.Generation,
		Sent:       l.SentBytes,
		Average:    l.Average.Microseconds(),
		Apps:       []uwsgiApp{{Mountpoint: "/", Requests: l.Total.Requests, Exceptions: l.Total.Failed}},
	}

	if l.InFlight > 0 {
		w.Status = "busy"
	}
	if c.NoCores {
		return w
	}

	for i, k := range l.Cores {
		core := uwsgiCore{
			ID: i, Requests: k.Requests, Static: k.Files, Routed: k.Rules, WriteErrors: k.WriteErrors, ReadErrors: k.ReadErrors,
			InRequest: boolToInt(!k.Since.IsZero()), Vars: []string{}, Request: uwsgiRequestInfo{unixSeconds(k.Since)},
		}
		if len(k.Vars) > 0 {
			core.Vars = append(append(core.Vars, k.Vars...), "") // clients discard the last element
		}
		w.Cores = append(w.Cores, core)
	}
	return w
}

func (l Legion) toUWSGI() uwsgiLegion {
	r := uwsgiLegion{
		Name:      l.Name,
		Address:   l.Address,
		ID:        l.ID,
		Valor:     l.Valor,
		Checksum:  l.ViewHash,
		Quorum:    l.Quorum,
		LordValor: l.LordValor,
		LordID:    l.Lord,
		Nodes:     []string{},
		Members:   []uwsgiMember{},
	}

	if l.IsLord {
		r.Lord = max(unixSeconds(l.LordSince), 1)
	}

	for _, m := range l.Members {
		r.Nodes = append(r.Nodes, m.Address)
		r.Members = append(r.Members, uwsgiMember{Name: m.Name, ID: m.ID, Valor: m.Valor, Checksum: m.ViewHash, Seen: unixSeconds(m.LastSeen)})
	}
	return r
}

func boolToInt(cond bool) int {
	if cond {
		return 1
	}
	return 0
}

// unixSeconds returns t in Unix seconds, or 0 for the zero time.
func unixSeconds(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}

// uwsgiMetrics is a list of metrics that is encoded as a JSON object with ordered keys.
type uwsgiMetrics []uwsgiMetric

type uwsgiMetric struct {
	name string

	Type  int    `json:"type"`
	OID   string `json:"oid"`
	Value int64  `json:"value"`
}

// uWSGI's metric types (core/metrics.c).
const (
	counter = iota
	gauge
	absolute
	alias
)

// MarshalJSON implements json.Marshaler.
func (m uwsgiMetrics) MarshalJSON() ([]byte, error) {
	out := bytes.NewBufferString("{")
	for i, one := range m {
		name, err := json.Marshal(one.name)
		if err != nil {
			return nil, err
		}

		value, err := json.Marshal(one)
		if err != nil {
			return nil, err
		}

		if i > 0 {
			out.WriteByte(',')
		}

		out.Write(name)
		out.WriteByte(':')
		out.Write(value)
	}

	out.WriteByte('}')
	return out.Bytes(), nil
}

// metrics returns the statistics under uWSGI's metric names and OIDs. Worker 0 is the sum of all workers.
func (c Config) metrics(snapshot Snapshot, r uwsgiStats) (all uwsgiMetrics) {
	add := func(kind int, value int64, oid, name string, args ...any) {
		all = append(all, uwsgiMetric{name: fmt.Sprintf(name, args...), Type: kind, OID: oid, Value: value})
	}
	w := r.Workers[0]
	busy := int64(boolToInt(w.Status == "busy"))
	add(counter, 0, "5.1", "core.routed_signals")
	add(counter, 0, "5.2", "core.unrouted_signals")
	add(gauge, busy, "5.3", "core.busy_workers")
	add(gauge, 1-busy, "5.4", "core.idle_workers")
	add(counter, 0, "5.5", "core.overloaded")

	for id := range 2 {
		of := func(kind int, value int64, number int, name string) {
			add(kind, value, fmt.Sprintf("3.%d.%d", id, number), "worker.%d.%s", id, name)
		}
		of(counter, int64(w.Requests), 1, "requests")
		of(absolute, int64(w.Delta), 2, "delta_requests")
		of(counter, int64(w.Exceptions), 13, "failed_requests")
		of(counter, int64(w.Respawns), 14, "respawns")
		of(gauge, w.Average, 8, "avg_response_time")
		of(counter, int64(w.Sent), 9, "total_tx")
		of(gauge, int64(w.RSS), 11, "rss_size")
		of(gauge, int64(w.VSZ), 12, "vsz_size")
		of(counter, w.Running, 13, "running_time") // uWSGI also uses OID 13 twice
	}

	for i, k := range w.Cores {
		of := func(value uint64, number int, name string) {
			add(counter, int64(value), fmt.Sprintf("3.1.2.%d.%d", i, number), "worker.1.core.%d.%s", i, name)
		}
		of(k.Requests, 1, "requests")
		of(k.WriteErrors, 3, "write_errors")
		of(k.Routed, 4, "routed_requests")
		of(k.Static, 5, "static_requests")
		of(k.Offloaded, 6, "offloaded_requests")
		of(snapshot.Requests.Cores[i].Failed, 7, "exceptions")
		of(k.ReadErrors, 8, "read_errors")
	}

	add(counter, int64(w.Sent), "5.100", "core.total_tx")
	add(gauge, int64(w.RSS), "5.101", "core.total_rss")
	add(gauge, int64(w.VSZ), "5.102", "core.total_vsz")
	add(gauge, w.Average, "5.103", "core.avg_response_time")
	add(counter, w.Running, "5.104", "core.total_running_time")
	for i, s := range r.Sockets {
		add(gauge, int64(s.Queue), fmt.Sprintf("7.%d.1", i), "socket.%d.listen_queue", i)
	}

	add(alias, int64(w.RSS), "5.101", "rss_size")
	add(alias, int64(w.VSZ), "5.102", "vsz_size")
	for _, m := range snapshot.Metrics {
		add(counter, m.Value, "", "%s", m.Name)
	}
	return all
}

// toUWSGI converts the job to uWSGI's format. The PID is -1 while the job is idle and 0 while it runs, because only its
// guardian knows the real PID.
func (c CronJob) toUWSGI() uwsgiCron {
	r := uwsgiCron{
		Minute: c.Fields[0], Hour: c.Fields[1], Day: c.Fields[2], Month: c.Fields[3], Week: c.Fields[4],
		Command: c.Command, Legion: c.Legion, PID: -1, Started: unixSeconds(c.LastStarted),
	}
	if c.Unique {
		r.Unique = 1
	}
	if c.Running {
		r.PID = 0
	}
	return r
}
