/* Makes an instrumented member write its profile when it stops. tools/build-profiled links this file.
 * As etcd does, a member ends by raising SIGTERM again, and so runs no exit handler. */
#include <signal.h>

int __llvm_profile_write_file(void);
int __real_raise(int number);

int __wrap_raise(int number) {
    if (number == SIGTERM) __llvm_profile_write_file();
    return __real_raise(number);
}
