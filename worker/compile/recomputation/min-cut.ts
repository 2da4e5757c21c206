/** A directed edge. The capacity must be an integer or Infinity, so that rounding errors cannot change the cut. */
export interface Edge {
  from: number;
  to: number;
  capacity: number;
}

interface Arc {
  to: number;
  residual: number;
  reverse: Arc;
}

/**
 * Finds a minimum cut (Dinic, 1970) and returns the vertices on the source side. If several cuts are minimal, returns
 * the smallest such set. Every path from `source` to `sink` must have an edge of finite capacity.
 */
export function minCut(edges: readonly Edge[], source: number, sink: number): Set<number> {
  const arcs = new Map<number, Arc[]>();
  const arcsOf = (vertex: number) => arcs.get(vertex) ?? arcs.set(vertex, []).get(vertex)!;
  for (const { from, to, capacity } of edges) {
    const arc = { to, residual: capacity } as Arc;
    arc.reverse = { to: from, residual: 0, reverse: arc };
    arcsOf(from).push(arc);
    arcsOf(to).push(arc.reverse);
  }
  for (;;) {
    const levels = new Map([[source, 0]]);
    for (const [vertex, level] of levels) {
      for (const { to, residual } of arcsOf(vertex)) if (residual > 0 && !levels.has(to)) levels.set(to, level + 1);
    }
    if (!levels.has(sink)) return new Set(levels.keys());
    const push = (vertex: number, level: number, limit: number): number => {
      if (vertex === sink) return limit;
      let pushed = 0;
      for (const arc of arcsOf(vertex)) {
        if (arc.residual === 0 || levels.get(arc.to) !== level + 1) continue;
        const flow = push(arc.to, level + 1, Math.min(limit - pushed, arc.residual));
        arc.residual -= flow;
        arc.reverse.residual += flow;
        pushed += flow;
        if (pushed === limit) return pushed;
      }
      levels.delete(vertex);
      return pushed;
    };
    push(source, 0, Infinity);
  }
}
