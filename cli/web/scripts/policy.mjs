// The content security policy and the other headers of the app.

/** The part that is the same for every deployment. */
const RULES = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self' blob:",
  "manifest-src 'self'",
  "base-uri 'none'",
  "form-action 'none'",
  "require-trusted-types-for 'script'",
  "trusted-types 'none'",
];

/** The policy inside `index.html`. It holds even if a host sends no headers; the header's policy narrows it. */
export const PAGE_POLICY = [
  ...RULES,
  "connect-src 'self' https: http://localhost:* http://127.0.0.1:*",
].join("; ");

/** Returns the origin of a URL that is safe to write into a header. */
function originOf(url) {
  const { origin } = new URL(url);
  if (!/^(https:\/\/[a-z0-9.-]+|http:\/\/(localhost|127\.0\.0\.1))(:\d+)?$/.test(origin)) {
    throw new Error(`${url} must be an https address, or http on localhost or 127.0.0.1`);
  }
  return origin;
}

export const signInUrls = (trust) =>
  trust.authorities.flatMap((authority) => authority.sign_in_urls ?? []);

/** Returns the headers for every file. The app can reach only the addresses in `homes`, and the sign-in services in `trust`. */
export function headers(trust, homes) {
  const origins = new Set([...Object.values(homes).flat(), ...signInUrls(trust)].map(originOf));
  return {
    "Content-Security-Policy": [
      ...RULES,
      `connect-src 'self' ${[...origins].join(" ")}`,
      "frame-ancestors 'none'",
    ].join("; "),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
  };
}
