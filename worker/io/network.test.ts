import assert from 'node:assert/strict';
import { agentFor, proxyFor } from './network.ts';

describe('the network settings', () => {
  const proxies = { HTTPS_PROXY: 'secure:3128', HTTP_PROXY: 'http://plain:3128' };
  const hostFor = (url: string, env: object = {}) => proxyFor(new URL(url), { ...proxies, ...env })?.hostname;

  it('select the proxy by scheme, and prefer the lowercase variable', () => {
    assert.deepEqual([hostFor('https://a'), hostFor('http://a')], ['secure', 'plain']);
    assert.equal(hostFor('https://a', { https_proxy: 'lower' }), 'lower');
    assert.equal(hostFor('http://a', { HTTP_PROXY: '' }), undefined);
  });

  const exemptions: [entry: string, direct: string, proxied?: string][] = [
    ['*', 'a'],
    ['Example.com', 's3.example.com.', 'badexample.com'],
    ['.svc', 'minio.default.svc:9000', 'svc.com'],
    ['*.corp', 'a.corp', 'acorp'],
    ['a:8443', 'a:8443', 'a'],
    ['a:443', 'a', 'a:8443'],
    ['10.0.0.0/8', '10.2.3.4', '11.0.0.1'],
    ['fd00::/8', '[fd12::1]', '[fe00::1]'],
    ['[::1]:9000', '[::1]:9000', '[::1]'],
    ['::1', '[::1]', '[::2]'],
  ];
  for (const [entry, direct, proxied] of exemptions)
    it(`exempt ${direct} with NO_PROXY=${entry}`, () => {
      const env = { NO_PROXY: `10.0.0.0/99, ${entry},other` };
      assert.equal(hostFor(`https://${direct}`, env), undefined);
      if (proxied !== undefined) assert.equal(hostFor(`https://${proxied}`, env), 'secure');
    });

  it('name an invalid variable without quoting a proxy', () => {
    for (const HTTPS_PROXY of ['socks5://robot:planted@a', 'http://robot:pl/anted@a'])
      assert.throws(() => hostFor('https://a', { HTTPS_PROXY }), { message: /^HTTPS_PROXY is invalid;(?!.*anted)/ });
    assert.throws(() => agentFor(new URL('https://a'), { AWS_CA_BUNDLE: '/absent' }), /AWS_CA_BUNDLE=\/absent: ENOENT/);
    assert.throws(() => agentFor(new URL('https://a'), { SSL_CERT_FILE: '/dev/null' }), /it has no certificate/);
  });
});
