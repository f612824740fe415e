/* A PKCS#11 module that wraps MODULE, but encrypts with a nonce of its own, as some hardware does.
 * It reports that nonce in the caller's buffer, unless HIDE_NONCE is in the environment. */
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

typedef unsigned long ulong;
/* The beginnings of CK_GCM_PARAMS and CK_MECHANISM. */
struct gcm { void *nonce; ulong nonce_bytes; };
struct mechanism { ulong kind; struct gcm *gcm; };

/* The place of C_EncryptInit in CK_FUNCTION_LIST, after the version and 29 other functions. */
enum { ENCRYPT_INIT = 30, WORDS = 69 };
static void *functions[WORDS];
static ulong (*real_encrypt_init)(ulong, struct mechanism *, ulong);

static ulong encrypt_init(ulong session, struct mechanism *mechanism, ulong key) {
    static char hidden[256];
    if (getenv("HIDE_NONCE")) mechanism->gcm->nonce = hidden;
    memset(mechanism->gcm->nonce, 7, mechanism->gcm->nonce_bytes);
    return real_encrypt_init(session, mechanism, key);
}

ulong C_GetFunctionList(void ***list) {
    ulong (*real)(void ***) = dlsym(dlopen(MODULE, RTLD_NOW), "C_GetFunctionList");
    ulong code = real(list);
    memcpy(functions, *list, sizeof functions);
    real_encrypt_init = functions[ENCRYPT_INIT];
    functions[ENCRYPT_INIT] = encrypt_init;
    *list = functions;
    return code;
}
