package main

import (
	"fmt"
	"slices"
)

// spreadText returns half of the range of a server's runs, as a percentage of their median. It is empty if that says nothing.
func (s *summary) spreadText(row string, c column, server string) string {
	samples := s.samples[cell{row, c, server}]
	median, _ := s.median(row, c, server)
	if len(samples) < 2 || median == 0 || !c.hasRatio() {
		return ""
	}
	halfRange := (slices.Max(samples) - slices.Min(samples)) / 2
	return fmt.Sprintf(" ±%.0f%%", 100*halfRange/median)
}

// isWithinNoise reports whether the ranges of both servers' runs overlap. Single runs have no range.
func (s *summary) isWithinNoise(row string, c column) bool {
	reference := s.samples[cell{row, c, s.referenceServer()}]
	kontiki := s.samples[cell{row, c, kontikiName}]
	if len(reference) < 2 || len(kontiki) < 2 {
		return false
	}
	return slices.Min(kontiki) <= slices.Max(reference) && slices.Min(reference) <= slices.Max(kontiki)
}
