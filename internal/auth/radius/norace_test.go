//go:build processes && !race

package radius

const raceEnabled = false
