import assert from 'node:assert/strict';
import type { JsonObject } from './kinds/object.ts';
import { type ApiResponse, startTestServer, type TestServer, widget, widgetsPath } from './testing/test-server.ts';

const maps = '/api/v1/namespaces/default/configmaps';
/** Properties of Object.prototype. */
const names = ['constructor', 'valueOf', 'toString', 'hasOwnProperty', '__proto__'];

/** Uses JSON.parse, so that even `__proto__` becomes an own property. */
const one = (name: string, value: unknown): JsonObject =>
  JSON.parse(`{${JSON.stringify(name)}:${JSON.stringify(value)}}`);
const fields = (value: object | undefined): [string, unknown][] => Object.entries(value ?? {});

describe('a property name of Object.prototype', () => {
  let server: TestServer;
  before(async () => {
    server = await startTestServer();
  });
  after(() => server.api.close());
  const patch = (path: string, type: string, body: unknown): Promise<ApiResponse> =>
    server.call('PATCH', path, JSON.stringify(body), { 'Content-Type': `application/${type}` });

  for (const name of names) {
    const id = `n-${names.indexOf(name)}`;

    it(`${name} is a key of data like any other, by every way of writing`, async () => {
      const path = `${maps}/${id}`;
      const data = async (answer: Promise<ApiResponse>): Promise<unknown> => {
        const { code, body } = await answer;
        assert.ok(code < 300, body.message);
        return fields(body.data);
      };
      const created = server.call('POST', maps, JSON.stringify({ metadata: { name: id }, data: one(name, 'a') }));
      assert.deepEqual(await data(created), [[name, 'a']]);
      const merged = { data: one(name, 'b') };
      assert.deepEqual(await data(patch(path, 'merge-patch+json', merged)), [[name, 'b']]);
      assert.deepEqual(await data(patch(path, 'merge-patch+json', { data: one(name, null) })), []);
      assert.deepEqual(await data(patch(path, 'strategic-merge-patch+json', merged)), [[name, 'b']]);
      const replaced = [{ op: 'replace', path: `/data/${name}`, value: 'c' }];
      assert.deepEqual(await data(patch(path, 'json-patch+json', replaced)), [[name, 'c']]);
      assert.deepEqual(await data(patch(path, 'json-patch+json', [{ op: 'remove', path: `/data/${name}` }])), []);
      const yaml = `{metadata: {name: ${id}}, data: {${name}: d}}`;
      const applied = server.call('PATCH', `${path}?fieldManager=m`, ` # YAML\n${yaml}`, {
        'Content-Type': 'application/apply-patch+yaml',
      });
      assert.deepEqual(await data(applied), [[name, 'd']]);
      assert.deepEqual(await data(server.apply(path, { metadata: { name: id } }, 'm')), []);
      assert.equal((await patch(path, 'json-patch+json', replaced)).code, 422, 'there is none to replace');
    });

    it(`${name} is a label that selectors tell from an absent one`, async () => {
      const found = async (selector: string): Promise<string[]> => {
        const { body } = await server.call('GET', `${widgetsPath}?labelSelector=${encodeURIComponent(selector)}`);
        return body.items.map((item) => item.metadata.name);
      };
      await server.call('POST', widgetsPath, widget('plain'));
      // A label begins and ends with a letter or a digit.
      if (name === '__proto__') return assert.equal((await found('plain')).length, 0);
      await server.call('POST', widgetsPath, widget(id, {}, { labels: one(name, 'x') }));
      assert.deepEqual(await found(name), [id]);
      assert.deepEqual(await found(`${name}=x`), [id]);
      assert.ok((await found(`!${name}`)).includes('plain'));
    });

    it(`${name} is an unknown field of a custom resource, named and left out`, async () => {
      const body = JSON.stringify(widget(`u-${id}`, one(name, 1)));
      const strict = await server.call('POST', `${widgetsPath}?fieldValidation=Strict`, body);
      assert.equal(strict.code, 400);
      assert.match(strict.body.message, new RegExp(`unknown field "spec\\.${name}"`));
      const { body: created } = await server.call('POST', widgetsPath, body);
      assert.deepEqual(fields(created.spec), [['color', 'red']]);
    });
  }
});
