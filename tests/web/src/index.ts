// Real deployments for tests. Every process ends, at the latest, with the test's own.

export * from "./certificate.ts";
export * from "./deployment.ts";
export * from "./process.ts";
export * from "./provider.ts";
export * from "./service.ts";
