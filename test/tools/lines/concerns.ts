/** The concerns of the product, each with its folders. The first that matches applies. */
const productConcerns = {
  'engines, graph, layers, step': /^worker\/(engine|graph|layers|step|install)\//,
  'data, built-in programs': /^worker\/(data|builtin|program)\//,
  'planner, memory, communication': /^worker\/(compile|memory|communication|inspect)\//,
  'models, exports': /^worker\/models\//,
  'ranks, checkpoints, storage': /^worker\//,
  'operator, CRD, chart': /^(operator|crds|charts)\//,
  'CLI, local mode, tools': /^deploy\//,
};

/** These are no part of the product, even if they lie in its folders. The first that matches applies. */
const otherConcerns = {
  Markdown: /\.md$/,
  tests: /\.test\.ts$/,
  benchmarks: /^test\/bench\//,
  'test support': /^(test|docs|\.ci)\/|\/testing\//,
};

const counted = /\.(ts|js|as|c|cc|h|py|go|sh|proto|md)$/;
const leftOut = /(^|\/)(generated|fixtures)\//;

/** Undefined for generated code, fixtures, manifests and other files that are not counted. */
export function concernOf(file: string): string | undefined {
  if (!counted.test(file) || leftOut.test(file)) return undefined;
  const concerns = [...Object.entries(otherConcerns), ...Object.entries(productConcerns)];
  return concerns.find(([, pattern]) => pattern.test(file))?.[0];
}

/** Sums the lines of each concern, and of the whole product. */
export function linesOfConcerns(files: readonly string[], linesOf: (file: string) => number): [string, number][] {
  const filesOf = Map.groupBy(files, concernOf);
  const rowOf = (concern: string): [string, number] => [
    concern,
    (filesOf.get(concern) ?? []).reduce((sum, file) => sum + linesOf(file), 0),
  ];
  const product = Object.keys(productConcerns).map(rowOf);
  const total = product.reduce((sum, [, lines]) => sum + lines, 0);
  return [...product, ['product', total], ...Object.keys(otherConcerns).map(rowOf)];
}
