package vtep

// This file holds the released names whose code is in packages under internal.
