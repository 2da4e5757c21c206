/**
 * Merges the metrics of several processes, which differ in their `rank` label. Prometheus requires all samples of a
 * metric to follow a single HELP and TYPE.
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
