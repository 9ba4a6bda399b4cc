# Builds the static library with cargo, and installs it with its header, a CMake package and a
# pkg-config file. docs/firmware/c.md#build-from-source shows the commands.

cmake_minimum_required(VERSION 3.19)

file(STRINGS include/ostrakon.h version REGEX "^#define OSTRAKON_VERSION_(MAJOR|MINOR|PATCH) ")
string(REGEX MATCHALL "[0-9]+" version "${version}")
list(JOIN version . version)
project(ostrakon VERSION ${version} LANGUAGES NONE)

set(OSTRAKON_RUST_TARGET "" CACHE STRING "Rust's name of the target, such as thumbv7em-none-eabi. Empty for the host")
set(OSTRAKON_CARGO_TARGET_DIR "${PROJECT_BINARY_DIR}/cargo" CACHE PATH "The folder in which cargo builds")
set(OSTRAKON_LD "$ENV{OSTRAKON_LD}" CACHE STRING "The target's ld. Empty for the one of Rust")
set(OSTRAKON_OBJCOPY "$ENV{OSTRAKON_OBJCOPY}" CACHE STRING "The target's objcopy. Empty for the one of Rust")
option(OSTRAKON_KIT "Include the kit: clock, blocking disk and serial link" OFF)
option(OSTRAKON_STORE "Include the client of the store, and with the kit the whole store" OFF)
option(OSTRAKON_DURABLE "Include the adapter for your own server. Implies OSTRAKON_STORE" OFF)
option(OSTRAKON_PLATFORM_CHECKSUM "Take the checksum from your ostrakon_platform_crc32c" OFF)
option(OSTRAKON_INSTALL_AS_STORE "Install as ostrakon::store, the second library of an archive" OFF)
mark_as_advanced(OSTRAKON_INSTALL_AS_STORE)

find_program(OSTRAKON_CARGO cargo HINTS "$ENV{CARGO_HOME}/bin" "$ENV{HOME}/.cargo/bin")
if(NOT OSTRAKON_CARGO)
    message(FATAL_ERROR "cargo is missing. Install Rust from https://rustup.rs, or set OSTRAKON_CARGO")
endif()
if(CMAKE_CROSSCOMPILING AND NOT OSTRAKON_RUST_TARGET)
    message(FATAL_ERROR "This is a cross build. Set OSTRAKON_RUST_TARGET to a name from `rustup target list`")
endif()

set(features panic-handler)
set(definitions "")
set(cflags "")
if(OSTRAKON_DURABLE)
    set(OSTRAKON_STORE ON)
endif()
foreach(feature kit store durable)
    string(TOUPPER "OSTRAKON_${feature}" name)
    if(${name})
        string(APPEND features ,${feature})
        list(APPEND definitions ${name})
        string(APPEND cflags " -D${name}")
    endif()
endforeach()
if(OSTRAKON_PLATFORM_CHECKSUM)
    string(APPEND features ,platform-checksum)
endif()

set(target_options "")
if(OSTRAKON_RUST_TARGET)
    set(target_options --target "${OSTRAKON_RUST_TARGET}")
endif()

# With the size of a pointer, find_package refuses the library of a 32-bit board in a host's project.
get_filename_component(tools "${OSTRAKON_CARGO}" DIRECTORY)
find_program(OSTRAKON_RUSTC rustc HINTS "${tools}" REQUIRED)
execute_process(COMMAND "${OSTRAKON_RUSTC}" --print cfg ${target_options}
    OUTPUT_VARIABLE settings COMMAND_ERROR_IS_FATAL ANY)
string(REGEX MATCH "target_pointer_width=.([0-9]+)" width "${settings}")
math(EXPR CMAKE_SIZEOF_VOID_P "${CMAKE_MATCH_1} / 8")

set(library "${PROJECT_BINARY_DIR}/libostrakon_c.a")

# tools/archive.rs runs cargo, and hides the routines that Rust adds to a static library.
set(archiver "${PROJECT_BINARY_DIR}/archive")
if(CMAKE_HOST_WIN32)
    string(APPEND archiver .exe)
endif()
add_custom_command(OUTPUT "${archiver}"
    COMMAND "${OSTRAKON_RUSTC}" --edition 2024 tools/archive.rs -o "${archiver}"
    DEPENDS tools/archive.rs cmake/firmware.toml
    WORKING_DIRECTORY "${PROJECT_SOURCE_DIR}"
    VERBATIM)

# A Rust that is not from rustup may have no linker and no objcopy. Those of the C toolchain serve then.
set(c_tools "")
if(CMAKE_LINKER AND CMAKE_OBJCOPY)
    set(c_tools "LD=${CMAKE_LINKER}" "OBJCOPY=${CMAKE_OBJCOPY}")
endif()

# This runs in each build, because only cargo knows whether a source has changed.
add_custom_target(ostrakon_cargo ALL
    COMMAND "${CMAKE_COMMAND}" -E env "CARGO=${OSTRAKON_CARGO}" "RUSTC=${OSTRAKON_RUSTC}"
        "OSTRAKON_LD=${OSTRAKON_LD}" "OSTRAKON_OBJCOPY=${OSTRAKON_OBJCOPY}" ${c_tools}
        "${archiver}" --features ${features} ${target_options}
        --target-dir "${OSTRAKON_CARGO_TARGET_DIR}" "${library}"
    DEPENDS "${archiver}"
    BYPRODUCTS "${library}"
    WORKING_DIRECTORY "${PROJECT_SOURCE_DIR}"
    USES_TERMINAL VERBATIM)

# For a project that uses add_subdirectory.
add_library(ostrakon::ostrakon STATIC IMPORTED GLOBAL)
set_target_properties(ostrakon::ostrakon PROPERTIES
    IMPORTED_LOCATION "${library}"
    INTERFACE_INCLUDE_DIRECTORIES "${PROJECT_SOURCE_DIR}/include"
    INTERFACE_COMPILE_DEFINITIONS "${definitions}")
add_dependencies(ostrakon::ostrakon ostrakon_cargo)
if(OSTRAKON_KIT AND OSTRAKON_STORE)
    add_library(ostrakon::store ALIAS ostrakon::ostrakon)
endif()

if(OSTRAKON_INSTALL_AS_STORE)
    set(installed_target store)
    set(installed_library ostrakon_c_store)
    set(installed_package ostrakon-store)
else()
    set(installed_target ostrakon)
    set(installed_library ostrakon_c)
    set(installed_package ostrakon)
endif()

# The layout is fixed, and both files find the prefix from their own place. So the tree can be moved.
include(CMakePackageConfigHelpers)
configure_file(cmake/ostrakon-config.cmake.in ostrakon-config.cmake @ONLY)
configure_file(cmake/ostrakon-part.cmake.in ostrakon-part-${installed_target}.cmake @ONLY)
configure_file(cmake/ostrakon.pc.in ${installed_package}.pc @ONLY)
write_basic_package_version_file(ostrakon-config-version.cmake COMPATIBILITY SameMajorVersion)
install(FILES "${library}" DESTINATION lib RENAME lib${installed_library}.a)
install(FILES include/ostrakon.h DESTINATION include)
install(FILES "${PROJECT_BINARY_DIR}/${installed_package}.pc" DESTINATION lib/pkgconfig)
install(FILES "${PROJECT_BINARY_DIR}/ostrakon-config.cmake" "${PROJECT_BINARY_DIR}/ostrakon-config-version.cmake"
    "${PROJECT_BINARY_DIR}/ostrakon-part-${installed_target}.cmake" DESTINATION lib/cmake/ostrakon)
