import assert from 'node:assert/strict';
import { z } from 'zod';
import { toStructural } from './structural.ts';

const cel = { 'x-kubernetes-validations': [{ rule: 'true', message: 'always' }] };

describe('toStructural', () => {
  const accepted: [string, z.ZodType, unknown][] = [
    ['an integer without bounds', z.int(), { type: 'integer', format: 'int64' }],
    [
      'a 32-bit integer with bounds, since the API server ignores the format',
      z.int32(),
      { type: 'integer', format: 'int32', minimum: -2147483648, maximum: 2147483647 },
    ],
    ['a date-time without its pattern', z.iso.datetime(), { type: 'string', format: 'date-time' }],
    [
      'a closed object without additionalProperties',
      z.strictObject({ a: z.string() }),
      { type: 'object', required: ['a'], properties: { a: { type: 'string' } } },
    ],
    ['an open object', z.looseObject({}), { type: 'object', 'x-kubernetes-preserve-unknown-fields': true }],
    ['a map', z.record(z.string(), z.string()), { type: 'object', additionalProperties: { type: 'string' } }],
    [
      'an intersection to a single object',
      z.intersection(z.object({ a: z.string() }), z.object({ b: z.string() })),
      { type: 'object', required: ['a', 'b'], properties: { a: { type: 'string' }, b: { type: 'string' } } },
    ],
    ['a literal to a single-value enum', z.literal('a'), { type: 'string', enum: ['a'] }],
    [
      'a default, which makes the field optional',
      z.object({ a: z.boolean().default(true) }),
      { type: 'object', properties: { a: { type: 'boolean', default: true } } },
    ],
    [
      'an int-or-string union',
      z.union([z.int(), z.string()]).meta({ 'x-kubernetes-int-or-string': true }),
      { anyOf: [{ type: 'integer' }, { type: 'string' }], 'x-kubernetes-int-or-string': true },
    ],
    [
      'a refinement with a CEL rule, even if the rule wraps a default',
      z.object({
        a: z
          .object({ b: z.int().optional() })
          .refine(() => true)
          .default({})
          .meta(cel),
      }),
      {
        type: 'object',
        properties: {
          a: { type: 'object', default: {}, ...cel, properties: { b: { type: 'integer', format: 'int64' } } },
        },
      },
    ],
  ];
  for (const [what, schema, expected] of accepted) {
    it(`converts ${what}`, () => assert.deepEqual(toStructural(schema), expected));
  }

  const rejected: [string, z.ZodType, RegExp][] = [
    ['an exclusive bound', z.number().gt(0), /uses exclusiveMinimum/],
    [
      'a union',
      z.object({ a: z.union([z.int(), z.string()]) }),
      /a uses anyOf, which CRDs or the embedded API server do not support/,
    ],
    [
      'a refinement without a matching CEL rule',
      z.object({ a: z.string().refine(() => true) }),
      /a has a refinement without a matching CEL rule/,
    ],
    ['a pattern with flags', z.object({ a: z.string().regex(/a/i) }), /a has a pattern with flags/],
    ['a pattern with lookaround', z.object({ a: z.string().regex(/^(?=a)b/) }), /a has a pattern with lookaround/],
    ['a tuple', z.object({ a: z.tuple([z.int(), z.string()]) }), /a\[\] uses anyOf/],
    ['an untyped field', z.object({ a: z.any() }), /a has no type/],
    ['a date', z.object({ a: z.date() }), /Date cannot be represented/],
    ['a set', z.object({ a: z.set(z.string()) }), /Set cannot be represented/],
  ];
  for (const [what, schema, problem] of rejected) {
    it(`rejects ${what} and reports its path`, () => {
      assert.throws(() => toStructural(schema), problem);
    });
  }

  it('reports all problems at once', () => {
    const schema = z.object({ a: z.tuple([z.int()]), b: z.string().regex(/x/i), c: z.any() });
    assert.throws(
      () => toStructural(schema),
      /a\[\] uses anyOf.*; b has a pattern|b has a pattern.*; a\[\] uses anyOf.*; c has no type/,
    );
  });
});
