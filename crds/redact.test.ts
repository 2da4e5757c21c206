import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Redactor, redactUrls } from './redact.ts';

describe('redactUrls', () => {
  const cases = {
    'from https://h/m.bin?X-Amz-Signature=a%2Fb&c=d: 403': 'from https://h/m.bin?***: 403',
    '(HTTP://h?sig=a).': '(HTTP://h?***).',
    'http://robot:p@ss@h:80/a@b': 'http://***@h:80/a@b',
    'http://robot:pa/s#s@h/a': 'http://***@h/a',
    'socks5://token@h': 'socks5://***@h',
  };
  for (const [text, redacted] of Object.entries(cases))
    it(`masks ${text}`, () => assert.equal(redactUrls(text), redacted));

  it('leaves other text alone', () => {
    const text = 'file:///a/@scope/b.ts:3 http://h:80/@scope http://[::1]:80/a@b s3://b/k?x. Is it http://h? a@b.c';
    assert.equal(redactUrls(text), text);
  });

  it('keeps JSON valid', () => {
    const part = fc.constantFrom('http://', 'a', ':', '@', '?', '"', '\\', '/', '\n', ' ');
    const texts = fc.array(fc.string({ unit: part, maxLength: 12 }));
    fc.assert(
      fc.property(texts, (all) => assert.equal(JSON.parse(redactUrls(JSON.stringify(all))).length, all.length)),
      { numRuns: 2000 },
    );
  });
});

describe('Redactor', () => {
  const redactor = new Redactor({
    HF_TOKEN: 'hf_PLANTED1\nPLANTED2',
    AWS_SECRET_ACCESS_KEY: '/PLANTED+3',
    db_password: 'PLANTED"4',
    HTTPS_PROXY: 'robot:PLANTED%405@proxy:3128',
    WEIGHTS: 'https://h/m?X-Amz-Signature=PLANTED6&X-Amz-Date=20260101',
    AWS_WEB_IDENTITY_TOKEN_FILE: '/var/run/token',
    TOKENIZERS_PARALLELISM: 'disabled',
    SHORT_KEY: 'test',
  });

  it('masks the secrets of the environment, also in pieces and encoded', () => {
    const basic = btoa('robot:PLANTED@5');
    const text = String.raw`hf_PLANTED1 PLANTED2 %2FPLANTED%2B3 PLANTED\"4 PLANTED@5 PLANTED6 ${basic}`;
    assert.equal(redactor.text(text), '*** *** *** *** *** *** ***');
  });

  for (const name of ['PGPASSWORD', 'MYSQL_PWD', 'apiToken', 'api-key', 'GITHUB_PAT', 'HF_TOKEN_2', 'DB_CREDENTIALS'])
    it(`masks the value of ${name}`, () => assert.equal(new Redactor({ [name]: 'PLANTED7' }).text('PLANTED7'), '***'));

  for (const name of ['PWD', 'OLDPWD', 'MONKEY', 'MAX_TOKENS', 'SSH_ASKPASS', 'GOOGLE_APPLICATION_CREDENTIALS'])
    it(`keeps the value of ${name}`, () =>
      assert.equal(new Redactor({ [name]: 'accuracy' }).text('accuracy'), 'accuracy'));

  it('masks a Hugging Face token that was read from a file', () => {
    assert.equal(redactor.text(`hf_transfer rejects hf_${'aB'.repeat(17)}`), 'hf_transfer rejects ***');
  });

  it('masks authorization headers', () => {
    assert.equal(redactor.text("{ authorization: 'Basic cm9ib3Q6cA==' }"), "{ authorization: 'Basic ***' }");
    assert.equal(redactor.text('Bearer abcdefgh.i is invalid'), 'Bearer *** is invalid');
  });

  it('leaves other values alone', () => {
    const text = 'a test of /var/run/token is disabled since 20260101';
    assert.equal(redactor.text(text), text);
  });

  it('redacts JSON values and streams', () => {
    assert.deepEqual(redactor.value({ a: ['PLANTED2', 1] }), { a: ['***', 1] });
    const written: unknown[] = [];
    const stream = { write: (chunk: unknown) => written.push(chunk) > 0 };
    redactor.guard(stream);
    for (const chunk of [Buffer.from('a PLANTED2'), Buffer.of(255)]) stream.write(chunk);
    assert.deepEqual(written, ['a ***', Buffer.of(255)]);
  });
});
