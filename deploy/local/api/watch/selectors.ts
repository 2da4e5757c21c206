import { textAt } from '../describe/table.ts';
import { badRequest } from '../errors.ts';
import type { KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';

type Selector = (object: KubeObject) => boolean;

/** Combines the query's label and field selectors. Throws HTTP 400 if a selector is invalid. */
export function selection(query: URLSearchParams, { selectableFields }: ResourceType): Selector {
  const byLabel = labelSelector(query.get('labelSelector') ?? '');
  const byField = fieldSelector(query.get('fieldSelector') ?? '', selectableFields);
  return (object) => byLabel(object) && byField(object);
}

const labelKey = String.raw`[A-Za-z0-9](?:[-A-Za-z0-9_./]*[A-Za-z0-9])?`;
const setTerm = new RegExp(String.raw`^(${labelKey})\s+(in|notin)\s*\(([^()]*)\)$`);
const equalTerm = new RegExp(String.raw`^(${labelKey})\s*(==|=|!=)\s*([-A-Za-z0-9_.]*)$`);
const existsTerm = new RegExp(String.raw`^(!?)\s*(${labelKey})$`);

/** Limits the requirements in one selector, because every requirement is checked against every object. */
const maxTerms = 100;

function checkCount(terms: readonly string[]): readonly string[] {
  if (terms.length > maxTerms) throw badRequest(`a selector may have ${maxTerms} requirements at most`);
  return terms;
}

/**
 * Parses a label selector: a comma-separated list of `a=b`, `a==b`, `a!=b`, `a in (b,c)`, `a notin (b)`, `a` or `!a`.
 * An object without the label matches `!=` and `notin`. Throws HTTP 400 for any other syntax.
 */
export function labelSelector(text: string): Selector {
  // A comma in parentheses does not end a requirement.
  const stated = (text.match(/(?:[^,(]|\([^)]*\)?)+/g) ?? []).map((term) => term.trim()).filter((term) => term !== '');
  const terms = checkCount(stated).map(labelTerm);
  return (object) => terms.every((term) => term(object.metadata.labels ?? {}));
}

function labelTerm(term: string): (labels: Record<string, string>) => boolean {
  const set = setTerm.exec(term);
  if (set !== null) {
    const [, key = '', operator, list = ''] = set;
    const values = new Set(list.split(',').map((value) => value.trim()));
    const wanted = operator === 'in';
    return (labels) => (Object.hasOwn(labels, key) && values.has(labels[key]!)) === wanted;
  }
  const equal = equalTerm.exec(term);
  if (equal !== null) {
    const [, key = '', operator, value] = equal;
    const wanted = operator !== '!=';
    return (labels) => (Object.hasOwn(labels, key) && labels[key] === value) === wanted;
  }
  const exists = existsTerm.exec(term);
  if (exists !== null) {
    const [, not, key = ''] = exists;
    return (labels) => Object.hasOwn(labels, key) === (not === '');
  }
  throw badRequest(
    `unable to parse requirement: found '${term}', expected: a label and one of =, !=, in, notin, exists`,
  );
}

/**
 * Parses a field selector: a comma-separated list of `a.b=c`, `a.b==c` or `a.b!=c`. A missing field counts as empty.
 * Throws HTTP 400 unless each field is `metadata.name`, `metadata.namespace` or listed in `selectable`.
 */
export function fieldSelector(text: string, selectable: readonly string[]): Selector {
  const stated = text.split(/(?<!\\),/).filter((term) => term.trim() !== '');
  const terms = checkCount(stated).map((term) => {
    const match = /^\s*([^=!\s]+)\s*(==|=|!=)(.*)$/s.exec(term);
    if (match === null) throw badRequest(`invalid selector: '${term}'; can't understand '${term}'`);
    const [, field = '', operator, raw = ''] = match;
    if (field !== 'metadata.name' && field !== 'metadata.namespace' && !selectable.includes(field)) {
      throw badRequest(`field label not supported: ${field}`);
    }
    return { field, wanted: operator !== '!=', value: raw.replace(/\\(.)/g, '$1') };
  });
  return (object) => terms.every((term) => (fieldText(object, term.field) === term.value) === term.wanted);
}

function fieldText(object: KubeObject, field: string): string {
  if (field === 'source') return fieldText(object, 'source.component');
  return textAt(object, field, '');
}
