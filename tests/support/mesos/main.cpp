// A main() for the master, the agent and the container launcher of Apache Mesos 1.11.0.
//
// The shared library in PyPI's mesos.scheduler has all their code, but there are no headers. So each object gets ample zeroed
// memory, and each function is found by its symbol (c++filt shows the signature). This ties the file to that one build, which
// tools/fetch_mesos.sh checks by its digest.
//
//   mesos master          Flags are in MESOS_*, and the address is in LIBPROCESS_IP and LIBPROCESS_PORT.
//   mesos agent MASTER    The same.
//   mesos launch          The agent runs this as mesos-containerizer.
//   mesos check           Succeeds if the library can be loaded.
#include <cstdio>
#include <cstdlib>
#include <dlfcn.h>
#include <string>
#include <unistd.h>

using std::string;

// Parts of symbols: std::string, and the namespace mesos::internal::slave.
#define STRING "NSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE"
#define SLAVE "_ZN5mesos8internal5slave"

// These have the layout of the types with the same names in Mesos's library stout.
template <class T> struct Option {
	int is_none;
	T value;
};
struct Try {
	Option<void *> result;
	Option<string> error;
};

static const size_t OBJECT_BYTES = 1 << 16;  // more than any of the objects needs
static const size_t FLAGS_ERROR_OFFSET = 40; // of the message in a Try<flags::Warnings>
static Option<string> none{ 1, "" };
static void *const null = nullptr;
static void *library;

[[noreturn]] static void fail(const string &reason)
{
	fprintf(stderr, "%s\n", reason.c_str());
	exit(2);
}

static char *allocate()
{
	return (char *)calloc(1, OBJECT_BYTES);
}

static Option<string> *some(const string &text)
{
	return new Option<string>{ 0, text };
}

template <class... Arguments> static char *call(const string &symbol, Arguments... arguments)
{
	void *function = dlsym(library, symbol.c_str());
	if (!function)
		fail(dlerror());
	return ((char *(*)(Arguments...))function)(arguments...);
}

// Constructors, and functions that return an object, take its place as their first argument (Itanium C++ ABI).
template <class... Arguments> static char *construct(const string &symbol, Arguments... arguments)
{
	char *object = allocate();
	call(symbol, object, arguments...);
	return object;
}

// For factories, which return a pointer or an error.
template <class... Arguments> static void *create(const string &symbol, Arguments... arguments)
{
	Try *outcome = (Try *)construct(symbol, arguments...);
	if (outcome->result.is_none)
		fail(outcome->error.value);
	return outcome->result.value;
}

// The offsets of virtual bases begin three words before the address in an object's vtable pointer (Itanium C++ ABI).
static char *virtual_base(char *object, int index)
{
	return object + (*(long **)object)[-3 - index];
}

static void load_flags(char *flags, const char *prefix, int argc, char **argv)
{
	char *outcome = construct("_ZN5flags9FlagsBase4loadERK6OptionI" STRING "EiPKPKcbb", flags, some(prefix), argc, argv,
				  false, false);
	bool has_failed = *(int *)outcome;
	if (has_failed)
		fail(*(string *)(outcome + FLAGS_ERROR_OFFSET));
}

static char *flags_from_environment(const string &constructor, char **argv)
{
	char *flags = construct(constructor);
	load_flags(virtual_base(flags, 1), "MESOS_", 1, argv);
	return flags;
}

static void listen_as(const string &id, const string &realm)
{
	call("_ZN7process10initializeERK6OptionI" STRING "ES9_S9_", some(id), some(realm + "-readwrite"),
	     some(realm + "-readonly"));
}

// A master is a local cluster without agents.
static void start_master(char **argv)
{
	listen_as("master", "mesos-master");
	setenv("MESOS_NUM_SLAVES", "0", 1);
	char *flags = flags_from_environment("_ZN5mesos8internal5local5FlagsC1Ev", argv);
	construct("_ZN5mesos8internal5local6launchERKNS1_5FlagsEPNS_9allocator9AllocatorE", flags, null);
}

static void start_agent(const char *master, char **argv)
{
	listen_as("slave(1)", "mesos-agent");
	char *flags = flags_from_environment(SLAVE "5FlagsC1Ev", argv);
	void *detector = create("_ZN5mesos6master8detector14MasterDetector6createERK6OptionI" STRING "ESC_RKS3_I8DurationE",
				some(master), &none, &none);
	char *files = construct("_ZN5mesos8internal5FilesC1ERK6OptionI" STRING "ERKS2_IPNS_10AuthorizerEE", &none, &none);
	char *collector = construct(SLAVE "16GarbageCollectorC1ERK" STRING, new string(getenv("MESOS_WORK_DIR")));
	char *fetcher = construct(SLAVE "7FetcherC1ERKNS1_5FlagsE", flags);
	char *updates = construct(SLAVE "23TaskStatusUpdateManagerC1ERKNS1_5FlagsE", flags);
	void *secrets = create("_ZN5mesos14SecretResolver6createERK6OptionI" STRING "E", &none);
	void *estimator = create("_ZN5mesos5slave17ResourceEstimator6createERK6OptionI" STRING "E", &none);
	void *controller = create("_ZN5mesos5slave13QoSController6createERK6OptionI" STRING "E", &none);

	const char *create_containerizer = SLAVE "13Containerizer6createERKNS1_5FlagsEbPNS1_7FetcherEPNS1_16GarbageCollectorEP"
						 "NS_14SecretResolverEPNS1_16VolumeGidManagerEPNS0_20PendingFutureTrackerEP"
						 "NS1_9CSIServerE";
	void *containerizer = create(create_containerizer, flags, false, fetcher, collector, secrets, null, null, null);

	const char *construct_agent = SLAVE "5SlaveC1ERK" STRING "RKNS1_5FlagsEPNS_6master8detector14MasterDetectorE"
					    "PNS1_13ContainerizerEPNS0_5FilesEPNS1_16GarbageCollectorE"
					    "PNS1_23TaskStatusUpdateManagerEPNS_5slave17ResourceEstimatorE"
					    "PNSQ_13QoSControllerEPNS_15SecretGeneratorEPNS1_16VolumeGidManagerE"
					    "PNS0_20PendingFutureTrackerEON7process5OwnedINS1_9CSIServerEEE"
					    "RK6OptionINS11_7network8internal6SocketINS17_4unix7AddressEEEE"
					    "RKS16_IPNS_10AuthorizerEE";
	char *agent = construct(construct_agent, new string("slave(1)"), flags, detector, containerizer, files, collector,
				updates, estimator, controller, null, null, null, allocate(), &none, &none);
	construct("_ZN7process5spawnEPNS_11ProcessBaseEb", virtual_base(agent, 0), false);
}

// The command uses nothing of its object but the flags, so only they are constructed. getFlags(null) gives their offset.
static int launch_container(int argc, char **argv)
{
	char *flags = virtual_base(construct(SLAVE "24MesosContainerizerLaunch5FlagsC1Ev"), 0);
	load_flags(flags, "MESOS_CONTAINERIZER_", argc - 1, argv + 1);
	char *command = flags - (long)call(SLAVE "24MesosContainerizerLaunch8getFlagsEv", null);
	return (int)(long)call(SLAVE "24MesosContainerizerLaunch7executeEv", command);
}

int main(int argc, char **argv)
{
	library = dlopen("libmesos.so", RTLD_LAZY | RTLD_GLOBAL);
	if (!library)
		fail(dlerror());

	string role = argc > 1 ? argv[1] : "";
	if (role == "check")
		return 0;
	if (role == "launch")
		return launch_container(argc, argv);
	if (role == "master")
		start_master(argv);
	else if (role == "agent" && argc > 2)
		start_agent(argv[2], argv);
	else
		fail("usage: mesos master | agent MASTER | launch | check");
	for (;;)
		pause(); // the library's threads do the work
}
