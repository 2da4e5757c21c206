/**
 * Joins the metrics of several processes into one page. Prometheus wants all samples of a metric together, after a single
 * HELP and TYPE. The samples differ by their label `rank`.
 */
export function joinMetrics(texts: readonly string[]): string {
  const metrics = new Map<string, { head: Set<string>; samples: string[] }>();
  for (const text of texts) {
    let metric = { head: new Set<string>(), samples: [] as string[] };
    for (const line of text.split('\n')) {
      const name = /^# (?:HELP|TYPE) (\S+)/.exec(line)?.[1];
      if (name !== undefined) {
        metric = metrics.get(name) ?? { head: new Set(), samples: [] };
        metrics.set(name, metric);
        metric.head.add(line);
      } else if (line !== '') metric.samples.push(line);
    }
  }
  const blocks = [...metrics.values()].map(({ head, samples }) => [...head, ...samples].join('\n'));
  return `${blocks.join('\n\n')}\n`;
}
