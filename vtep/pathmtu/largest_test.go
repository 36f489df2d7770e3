package pathmtu

import "testing"

func TestLargest(t *testing.T) {
	for _, limit := range []int{576, 1230, 1450, 1500, 9000, 65535} {
		for path := 500; path < min(limit+50, 9100); path += 7 {
			asked, rounds := map[int]bool{}, 0
			got := Largest(limit, func(sizes []int) (largest int) {
				rounds++
				for _, size := range sizes {
					if asked[size] || size > limit {
						t.Fatalf("limit %d, path %d: it asks for %d again, or above the limit", limit, path, size)
					}
					asked[size] = true
					if size <= path {
						largest = size
					}
				}
				return largest
			})
			want := min(path, limit)
			if path < minIPv4 {
				want = 0
			}
			if got != want || limit <= 1500 && rounds > 4 {
				t.Fatalf("limit %d, path %d: got %d in %d rounds", limit, path, got, rounds)
			}
		}
	}
}
