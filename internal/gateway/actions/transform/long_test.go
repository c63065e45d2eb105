//go:build long && !race

package transform

const largeBodySize = 1 << 30
