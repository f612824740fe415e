import { HOME, logIn, temporaryDirectory } from "@quorate/harness";
import type { Site } from "@quorate/harness/browser";
import { Quorate, fileStore } from "@quorate/sdk";

/** Signs up with the SDK in Node, which can send what the app would not. */
export async function signUpProgram({ deployment }: Site, username: string, home = HOME) {
  const store = fileStore(temporaryDirectory());
  const quorate = await Quorate.connect(deployment.homeUrls, {
    trust: deployment.trust,
    store,
    fetch,
  });
  let recoveryCode = "";
  const session = await quorate.signIn({
    openLogin: async (url) => void (await logIn(url, username)),
    chooseHome: () => home,
    showRecoveryCode: (code) => void (recoveryCode = code),
  });
  await session.setProfile({ username });
  return { session, recoveryCode };
}
