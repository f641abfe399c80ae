# find_package(raftify) defines the targets raftify::raftify (shared) and, if it is installed, raftify::static.
include(CMakeFindDependencyMacro)
set(THREADS_PREFER_PTHREAD_FLAG ON)
find_dependency(Threads)
get_filename_component(raftify_prefix "${CMAKE_CURRENT_LIST_DIR}/../../.." ABSOLUTE)

if(NOT TARGET raftify::raftify)
  add_library(raftify::raftify SHARED IMPORTED)
  set_target_properties(raftify::raftify PROPERTIES
    IMPORTED_LOCATION "${raftify_prefix}/lib/@LIBRARY@"
    IMPORTED_SONAME "@LIBRARY@"
    INTERFACE_INCLUDE_DIRECTORIES "${raftify_prefix}/include"
    INTERFACE_LINK_LIBRARIES Threads::Threads)
  if(EXISTS "${raftify_prefix}/lib/libraftify_capi.a")
    add_library(raftify::static STATIC IMPORTED)
    set_target_properties(raftify::static PROPERTIES
      IMPORTED_LOCATION "${raftify_prefix}/lib/libraftify_capi.a"
      INTERFACE_INCLUDE_DIRECTORIES "${raftify_prefix}/include"
      INTERFACE_LINK_LIBRARIES "Threads::Threads;${CMAKE_DL_LIBS};m")
  endif()
endif()
