/**
 * Makes a job independent of the tool that created it. `kubectl apply` removes the nulls from all mappings
 * (kubernetes/kubernetes#125646), whereas `kubectl create` and server-side apply keep the nulls in free-form fields. A
 * real API server also sorts the keys, whereas the API server of local mode keeps their order.
 */
import { isObject } from '../object-meta.ts';

/** Returns a copy of a JSON value in which each mapping has sorted keys and no nulls. A null in a list stays. */
export function normalized(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(normalized);
  if (!isObject(value)) return value;
  const present = Object.keys(value).filter((key) => value[key] !== null);
  return Object.fromEntries(present.sort().map((key) => [key, normalized(value[key])]));
}

/**
 * Reports the nulls with which a user may try to ignore a column, to remove a setting of a model's config.json, or to
 * get the defaults of LoRA. If these nulls counted as absent fields, the job would silently do the opposite. A
 * server-side apply also stores `lora: null` if it changes `lora: { rank: 8 }` to `lora: {}`.
 * @param training `spec.training`, which need not be valid
 */
export function misleadingNulls(training: unknown): { field: string; message: string }[] {
  const { program, parameters } = isObject(training) ? training : {};
  const isBuiltin = isObject(program) && typeof program['builtin'] === 'string';
  if (!isBuiltin || !isObject(parameters)) return [];
  const problem = (field: string, advice: string) => ({
    field,
    message: `${field} is null, but kubectl apply removes nulls; ${advice}`,
  });
  const { config, ...others } = parameters;
  const root = 'spec.training.parameters';
  const problems = nullFields(others, root)
    .filter((field) => /\.columns\.[^.]+$/.test(field))
    .map((field) => problem(field, 'to ignore the column, write false'));
  const [setting] = isObject(config) ? nullFields(config, `${root}.config`) : [];
  if (setting !== undefined) {
    const quotedJson = `'${JSON.stringify(config).replaceAll("'", "''")}'`;
    problems.push(problem(setting, `write the mapping as a string of JSON: config: ${quotedJson}`));
  }
  if (parameters['lora'] === null) {
    const advice = 'to train with LoRA, state a rank, as in lora: { rank: 8 }; to train all weights, remove the field';
    problems.push({ field: `${root}.lora`, message: `${root}.lora is null; ${advice}` });
  }
  return problems;
}

/** Lists the paths of the fields within `value` that are null. `path` is the path of `value`. */
function nullFields(value: unknown, path: string): string[] {
  if (Array.isArray(value)) return value.flatMap((item, index) => nullFields(item, `${path}[${index}]`));
  if (!isObject(value)) return [];
  return Object.entries(value).flatMap(([key, field]) =>
    field === null ? `${path}.${key}` : nullFields(field, `${path}.${key}`),
  );
}
